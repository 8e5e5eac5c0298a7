//! A leader's stream of heartbeats to one follower. An RPC for each would cost more than the heartbeat.
//!
//! One heartbeat is in flight. The stream is kept only after its response, so a late one is never taken for the next one's. It is
//! also replaced when the members change, since its address and headers come from their list.
//!
//! A member of release 0.3 lacks the stream, and gets an RPC for each heartbeat, without the leader's measurements.

use std::{sync::Arc, time::Duration};

use tokio::{sync::mpsc, time::Instant};
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::{Code, Status, Streaming};
use xebec_proto::xebec::{
    heartbeat::v1::{Heartbeat, HeartbeatAck, heartbeats_client::HeartbeatsClient},
    peer::v1::{Frame, raft_client::RaftClient},
};

use super::{
    channel::PeerChannel,
    peers::{Peers, Purpose},
};
use crate::{
    cluster::members::ClusterMembers,
    types::{MemberId, MemberNode},
    wire,
};

/// How long a member without the stream is not asked for it again. It may be upgraded meanwhile.
const UNSUPPORTED_FOR: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct HeartbeatSender {
    stream: Option<HeartbeatStream>,
    unsupported_at: Option<Instant>,
}

struct HeartbeatStream {
    heartbeats: mpsc::Sender<Heartbeat>,
    acks: Streaming<HeartbeatAck>,
    members: Arc<ClusterMembers>,
}

impl HeartbeatSender {
    /// Cancel-safe.
    pub async fn send(
        &mut self,
        peers: &Peers,
        to: MemberId,
        node: &MemberNode,
        heartbeat: Heartbeat,
    ) -> Result<HeartbeatAck, Status> {
        let members = peers.members();
        if let Some(stream) = self.stream.take().filter(|stream| Arc::ptr_eq(&stream.members, &members)) {
            stream.heartbeats.send(heartbeat).await.map_err(|_| closed())?;
            return self.receive(stream).await;
        }

        let channel = peers.channel(to, node, Purpose::Heartbeat).map_err(Status::unavailable)?;
        if self.unsupported_at.is_some_and(|at| at.elapsed() < UNSUPPORTED_FOR) {
            return send_alone(channel, heartbeat).await;
        }

        let (heartbeats, later) = mpsc::channel(1);
        let requests = tokio_stream::once(heartbeat.clone()).chain(ReceiverStream::new(later));
        match HeartbeatsClient::new(channel.clone()).exchange(requests).await {
            Ok(acks) => self.receive(HeartbeatStream { heartbeats, acks: acks.into_inner(), members }).await,
            Err(status) if status.code() == Code::Unimplemented => {
                self.unsupported_at = Some(Instant::now());
                send_alone(channel, heartbeat).await
            }
            Err(status) => Err(status),
        }
    }

    async fn receive(&mut self, mut stream: HeartbeatStream) -> Result<HeartbeatAck, Status> {
        let ack = stream.acks.message().await?.ok_or_else(closed)?;
        self.stream = Some(stream);
        Ok(ack)
    }
}

async fn send_alone(channel: PeerChannel, heartbeat: Heartbeat) -> Result<HeartbeatAck, Status> {
    let frame = Frame { format: u32::from(wire::FORMAT), body: heartbeat.body };
    let response = RaftClient::new(channel).heartbeat(frame).await?;
    Ok(HeartbeatAck { body: response.into_inner().body, sync_micros: 0 })
}

fn closed() -> Status {
    Status::unavailable("the heartbeat stream was closed")
}

/// A time as heartbeats carry it.
pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use openraft::raft::AppendEntriesRequest;
    use parking_lot::Mutex;
    use tonic::{body::Body, service::Routes};
    use tower::{ServiceExt, service_fn, util::BoxCloneSyncService};

    use super::*;
    use crate::{
        Member,
        cluster::identity::Identity,
        peer_service::PeerService,
        start::ELECTION_MILLIS_DEFAULT,
        storage::env::StorageEnv,
        testing::lone_member,
        transport::channel::{Dialer, TransportError},
        types::{TypeConfig, Vote},
        wire::HeartbeatResponse,
    };

    const LEADER: MemberId = 7;

    struct Link {
        follower: Member,
        peers: Peers,
        sender: HeartbeatSender,
        calls: Arc<Mutex<Vec<String>>>,
        _dir: tempfile::TempDir,
    }

    impl Link {
        async fn to_follower_with(methods: &'static [&str]) -> Self {
            let dir = tempfile::tempdir().unwrap();
            let follower = lone_member(dir.path(), ELECTION_MILLIS_DEFAULT, StorageEnv::default()).await;
            follower.0.node.leaders().wait_for(Option::is_some).await.unwrap();

            let routes = PeerService::routes(&follower);
            let calls = Arc::new(Mutex::new(Vec::new()));
            let recorded = calls.clone();
            let transport = service_fn(move |request: http::Request<Body>| {
                let method = request.uri().path().rsplit('/').next().unwrap();
                recorded.lock().push(method.to_owned());
                let routes = if methods.contains(&method) { routes.clone() } else { Routes::default() };
                async move { Ok::<_, TransportError>(routes.oneshot(request).await.unwrap()) }
            });

            let dialer: Dialer = Arc::new(move |_: &[String]| Ok(BoxCloneSyncService::new(transport.clone())));
            let identity = Identity { member: LEADER, cluster: follower.cluster_id() };
            let members = tokio::sync::watch::channel(follower.0.node.cluster_members()).1;
            let exit_signal = follower.0.removal.exit_signal.clone();
            let peers = Peers::new(identity, dialer, tokio::runtime::Handle::current(), members, exit_signal);
            Self { follower, peers, sender: HeartbeatSender::default(), calls, _dir: dir }
        }

        async fn accepts_term(&mut self, term: u64) -> bool {
            let request = AppendEntriesRequest::<TypeConfig> {
                vote: Vote::new_committed(term, LEADER),
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: None,
            };
            let heartbeat = Heartbeat { body: wire::encode(&request).unwrap().into(), ..Heartbeat::default() };

            let ack = self.sender.send(&self.peers, self.follower.id(), &MemberNode::default(), heartbeat).await;
            matches!(wire::decode(&ack.unwrap().body).unwrap(), HeartbeatResponse::Success)
        }
    }

    #[tokio::test]
    async fn heartbeats_share_one_call() {
        let mut link = Link::to_follower_with(&["Exchange"]).await;

        assert!(link.accepts_term(1_000).await);
        assert!(!link.accepts_term(999).await);
        assert!(link.accepts_term(2_000).await);

        assert_eq!(*link.calls.lock(), ["Exchange"]);
        link.follower.stop().await;
    }

    #[tokio::test]
    async fn the_response_to_a_cancelled_heartbeat_is_not_taken_for_the_next() {
        let mut link = Link::to_follower_with(&["Exchange"]).await;
        assert!(link.accepts_term(1_000).await);

        assert_ne!(link.accepts_term(2_000).now_or_never(), Some(false));

        assert!(!link.accepts_term(999).await);
        link.follower.stop().await;
    }

    #[tokio::test]
    async fn a_member_without_the_stream_gets_single_calls() {
        let mut link = Link::to_follower_with(&["Heartbeat"]).await;

        assert!(link.accepts_term(1_000).await);
        assert!(!link.accepts_term(999).await);

        assert_eq!(*link.calls.lock(), ["Exchange", "Heartbeat", "Heartbeat"]);
        link.follower.stop().await;
    }
}
