//! Queries for a Service's address, from a few clients that each wait for their response.

use std::{
    net::UdpSocket,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use hickory_proto::{
    op::{Message, Query},
    rr::{Name, RecordType},
};

use super::{side::Side, table::Table, until};
use crate::sockets::Site;

const NAME: &str = "kubernetes.default.svc.cluster.local.";
const CLIENTS: usize = 8;
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The header's count of answers is 1.
const ONE_ANSWER: (std::ops::Range<usize>, [u8; 2]) = (6..8, [0, 1]);

pub(super) async fn measure(sides: &[Side; 2], window: Duration, table: &mut Table) -> Result<()> {
    let mut message = Message::query();
    message.add_query(Query::query(Name::from_ascii(NAME)?, RecordType::A));
    let query = message.to_vec()?;

    let mut all = Vec::new();
    for side in sides {
        let site = Site::of_node(&side.node)?;
        let connect = || {
            let socket = site.enter(|| UdpSocket::bind("0.0.0.0:0"))??;
            socket.connect(side.dns)?;
            socket.set_read_timeout(Some(QUERY_TIMEOUT))?;
            Ok(socket)
        };
        until("DNS to answer", Duration::from_secs(1), async || ask(&connect()?, &query)).await?;
        let sockets = (0..CLIENTS).map(|_| connect()).collect::<Result<Vec<_>>>()?;

        let meter = side.meter()?;
        let answers = ask_from_all(&sockets, &query, Instant::now() + window)?;
        all.push((f64::from(answers), meter.read()?));
    }

    table.rate("DNS queries a second", &all, |(answers, usage)| answers / usage.wall.as_secs_f64());
    table.cost("A DNS query, CPU µs", &all, |(answers, usage)| usage.agents.as_secs_f64() * 1e6 / answers);
    Ok(())
}

/// Returns the number of answers.
fn ask_from_all(sockets: &[UdpSocket], query: &[u8], end: Instant) -> Result<u32> {
    let client = |socket| {
        let mut answers = 0;
        while Instant::now() < end {
            ask(socket, query)?;
            answers += 1;
        }
        Ok(answers)
    };

    thread::scope(|scope| {
        let threads: Vec<_> = sockets.iter().map(|socket| scope.spawn(move || client(socket))).collect();
        threads.into_iter().map(|thread| thread.join().ok().context("a client has panicked")?).sum()
    })
}

fn ask(socket: &UdpSocket, query: &[u8]) -> Result<()> {
    let mut response = [0; 512];
    socket.send(query)?;
    socket.recv(&mut response)?;

    let (place, expected) = ONE_ANSWER;
    ensure!(response[place] == expected, "the response has no address");
    Ok(())
}
