//! A TCP proxy: a load balancer, or a transparent sidecar. As Envoy and HAProxy do, it accepts a connection first, and
//! closes it if no target answers.

use crate::report::log;
use socket2::SockRef;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

/// Passes connections on to `targets` in turn. Without targets, passes each on to where it was going before the firewall
/// redirected it.
pub async fn serve(port: &str, targets: &[&str]) {
    let listener = TcpListener::bind(format!("0.0.0.0:{port}")).await.expect("the port is free");
    log!("listening");
    let mut targets: Vec<SocketAddr> =
        targets.iter().map(|it| it.parse().expect("an address")).collect();
    loop {
        let Ok((caller, _)) = listener.accept().await else { continue };
        let turn = targets.len().min(1);
        targets.rotate_left(turn);
        let original = || SockRef::from(&caller).original_dst_v4().ok()?.as_socket();
        let targets = if targets.is_empty() { Vec::from_iter(original()) } else { targets.clone() };
        tokio::spawn(pass_on(caller, targets));
    }
}

async fn pass_on(mut caller: TcpStream, targets: Vec<SocketAddr>) {
    for target in targets {
        let socket = TcpSocket::new_v4().expect("a socket");
        // The rules that redirect to a sidecar leave marked connections alone.
        SockRef::from(&socket).set_mark(1).expect("this process may mark packets");
        if let Ok(Ok(mut callee)) = timeout(Duration::from_secs(1), socket.connect(target)).await {
            let _ = (caller.set_nodelay(true), callee.set_nodelay(true));
            let _ = tokio::io::copy_bidirectional(&mut caller, &mut callee).await;
            return;
        }
    }
}
