//! A remote client, for `make size`.

#[tokio::main]
async fn main() -> quorate::Result<()> {
    let client = quorate::Client::connect(["127.0.0.1:7401"]).await?;
    client.put("greeting", "hello").await?;
    println!("{:?}", client.get("greeting").await?);
    Ok(())
}
