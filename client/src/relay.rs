//! Joins a client's upgraded connection to a server's, so that the client gets everything that the server has sent.
//!
//! The server ends such a stream, and a slow client may then have megabytes left to read. It goes on sending meanwhile, pings at
//! least. Closing a socket that still receives resets the connection, which discards what is queued.

use std::{io, pin::pin, time::Duration};

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

/// The time that a client has to read the rest and close.
pub const LINGER_MAX: Duration = Duration::from_secs(600);

/// Copies both ways until both have closed, or the client has failed.
pub async fn relay(client: impl AsyncRead + AsyncWrite, server: impl AsyncRead + AsyncWrite) -> io::Result<()> {
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_server, mut to_server) = tokio::io::split(server);

    let mut downstream = pin!(async {
        let copied = tokio::io::copy(&mut from_server, &mut to_client).await;
        to_client.shutdown().await.and(copied)
    });
    let mut upstream = pin!(async {
        if tokio::io::copy(&mut from_client, &mut to_server).await.is_err() {
            // If it was the server that failed, the client is still there.
            tokio::io::copy(&mut from_client, &mut tokio::io::sink()).await?;
        }
        to_server.shutdown().await.ok();
        io::Result::Ok(())
    });

    tokio::select! {
        sent = &mut downstream => {
            tokio::time::timeout(LINGER_MAX, upstream).await??;
            sent.map(drop)
        }
        closed = &mut upstream => {
            closed?;
            downstream.await.map(drop)
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn a_client_that_writes_to_a_closed_server_still_gets_its_output() {
        let (mut client, near) = duplex(16);
        let (far, mut server) = duplex(1 << 20);
        server.write_all(&[7; 100_000]).await.unwrap();
        drop(server);
        let relayed = tokio::spawn(relay(near, far));

        client.write_all(&[0; 64]).await.unwrap();
        let mut output = Vec::new();
        client.read_to_end(&mut output).await.unwrap();
        drop(client);

        assert_eq!(output.len(), 100_000);
        relayed.await.unwrap().unwrap();
    }
}
