//! A group of one, for `make size`.

#[tokio::main]
async fn main() -> quorate::Result<()> {
    let node = quorate::Node::builder("data").solo().await?;
    let client = node.client();
    let mut watch = client.watch("greeting").await?;
    client.put("greeting", "hello").await?;
    println!("{:?} {:?}", watch.recv().await?, client.get("greeting").await?);
    node.shutdown().await
}
