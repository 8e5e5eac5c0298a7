//! Questions to another member, many under way on one stream.
//!
//! A call of its own for each would cost more than most answers: headers both ways, a stream of HTTP/2, and a task at either end.
//! What that changes for whoever asks: an answer that never came says as little as before, but questions end together when
//! the stream does.

use std::{
    collections::HashMap,
    mem::{Discriminant, discriminant},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};
use xebec_proto::xebec::peer::v1::{
    Answer, LeaseRemainingRequest, LeaseRemainingResponse, LeaseRenewRequest, LeaseRenewResponse, ProposeRequest,
    ProposeResponse, Question, ReadIndexRequest, ReadIndexResponse, Refusal, TermRequest, TermResponse, answer,
    question, raft_client::RaftClient,
};

use crate::{transport::channel::PeerChannel, types::MemberId};

/// Questions of one kind that a member answers another at a time. It has a few under way: one round of readers, one of renewals, two
/// entries, and whatever clients ask of single leases. More are there only while nobody answers.
pub(crate) const REQUESTS_IN_FLIGHT_MAX: usize = 256;

/// Something that a member may ask of another.
pub(crate) trait PeerRequest {
    type Answer;

    fn question(self) -> question::About;

    /// `None`: that answers something else.
    fn answer(answer: answer::About) -> Option<Self::Answer>;
}

/// Pairs each question with its answer.
macro_rules! asked {
    ($($variant:ident: $question:ty => $answer:ty,)*) => {
        $(impl PeerRequest for $question {
            type Answer = $answer;

            fn question(self) -> question::About {
                question::About::$variant(self)
            }

            fn answer(answer: answer::About) -> Option<$answer> {
                match answer {
                    answer::About::$variant(answer) => Some(answer),
                    _ => None,
                }
            }
        })*
    };
}

asked! {
    Term: TermRequest => TermResponse,
    Propose: ProposeRequest => ProposeResponse,
    ReadIndex: ReadIndexRequest => ReadIndexResponse,
    LeaseRenew: LeaseRenewRequest => LeaseRenewResponse,
    LeaseRemaining: LeaseRemainingRequest => LeaseRemainingResponse,
}

/// A refusal as it goes over the wire.
pub(crate) fn refusal(status: &Status) -> answer::About {
    answer::About::Refusal(Refusal { code: status.code() as i32, message: status.message().to_owned() })
}

type Reply = oneshot::Sender<Result<answer::About, Status>>;
type ResponseReceiver = oneshot::Receiver<Result<answer::About, Status>>;

/// Who waits for an answer on a line.
#[derive(Debug)]
enum Pending {
    Open {
        last: u64,
        replies: Vec<(u64, Reply)>,
    },
    /// Nothing comes any more, for this reason.
    Closed(Status),
}

/// A stream of questions to one member.
#[derive(Debug)]
struct RpcStream {
    questions: mpsc::Sender<Question>,
    pending: Arc<Mutex<Pending>>,
}

/// Ends a line when whoever listens is gone, however that ends.
struct ResponseReader(Arc<Mutex<Pending>>);

impl ResponseReader {
    fn end(&self, reason: Status) {
        let replies = match std::mem::replace(&mut *self.0.lock(), Pending::Closed(reason.clone())) {
            Pending::Open { replies, .. } => replies,
            Pending::Closed(_) => Vec::new(),
        };
        replies.into_iter().for_each(|(_, reply)| send_reply(reply, Err(reason.clone())));
    }
}

impl Drop for ResponseReader {
    fn drop(&mut self) {
        if matches!(*self.0.lock(), Pending::Open { .. }) {
            self.end(Status::unavailable("this member is stopping"));
        }
    }
}

impl RpcStream {
    /// Opens the stream. That takes no round trip: questions follow at once.
    fn open(client: RaftClient<PeerChannel>, runtime: &Handle) -> Self {
        let (questions, asked) = mpsc::channel(REQUESTS_IN_FLIGHT_MAX);
        let pending = Arc::new(Mutex::new(Pending::Open { last: 0, replies: Vec::new() }));
        let reader = ResponseReader(pending.clone());
        runtime.spawn(async move {
            let reason = read_responses(client, asked, &reader.0).await;
            reader.end(reason);
        });
        Self { questions, pending }
    }

    /// The number of the next question, and where its answer will come; or why the line is over.
    fn register_request(&self) -> Result<(u64, ResponseReceiver), Status> {
        match &mut *self.pending.lock() {
            Pending::Closed(reason) => Err(reason.clone()),
            Pending::Open { last, replies } => {
                let (reply, answer) = oneshot::channel();
                *last += 1;
                // Who has given up need not be told.
                replies.retain(|(_, reply)| !reply.is_closed());
                replies.push((*last, reply));
                Ok((*last, answer))
            }
        }
    }
}

fn send_reply(reply: Reply, answer: Result<answer::About, Status>) {
    if reply.send(answer).is_err() {
        tracing::trace!("peer response arrived with no waiter");
    }
}

/// Hands out answers until none come any more, and says why.
async fn read_responses(
    mut client: RaftClient<PeerChannel>,
    asked: mpsc::Receiver<Question>,
    pending: &Mutex<Pending>,
) -> Status {
    let mut answers = match client.ask(ReceiverStream::new(asked)).await {
        Ok(answers) => answers.into_inner(),
        // Nobody has looked at a question: whether it was even connected is for the caller to see.
        Err(status) => return status,
    };
    loop {
        match answers.message().await {
            Ok(Some(Answer { number, about })) => {
                let reply = match &mut *pending.lock() {
                    Pending::Open { replies, .. } => {
                        let at = replies.iter().position(|(asked, _)| *asked == number);
                        at.map(|at| replies.swap_remove(at).1)
                    }
                    Pending::Closed(_) => None,
                };
                if let Some(reply) = reply {
                    send_reply(reply, about.ok_or_else(|| Status::internal("empty peer response")));
                }
            }
            Ok(None) => return Status::unavailable("the peer closed the RPC stream"),
            // Whatever it was, it must not be taken for a refusal: some questions may have been answered.
            Err(status) => return Status::unavailable(status.message()),
        }
    }
}

/// The lines to all members that were asked something. Each kind of question has its own: an answer that has to wait must not
/// hold up others that need not.
#[derive(Debug, Default)]
pub(crate) struct RpcStreams(Mutex<HashMap<(MemberId, Discriminant<question::About>), RpcStream>>);

impl RpcStreams {
    /// Asks a member, on the line to it or on a new one. Whoever does not wait any more may drop this.
    ///
    /// # Errors
    /// What the member refuses with, and what ended the line or kept it from being opened.
    pub async fn ask<Q: PeerRequest>(
        &self,
        to: MemberId,
        question: Q,
        runtime: &Handle,
        dial: impl FnOnce() -> Result<RaftClient<PeerChannel>, Status>,
    ) -> Result<Q::Answer, Status> {
        let about = question.question();
        let (questions, (number, answer)) = {
            let mut streams = self.0.lock();
            let key = (to, discriminant(&about));
            let open =
                streams.get(&key).and_then(|stream| Some((stream.questions.clone(), stream.register_request().ok()?)));
            match open {
                Some(open) => open,
                None => {
                    let stream = RpcStream::open(dial()?, runtime);
                    let opened = (stream.questions.clone(), stream.register_request());
                    streams.insert(key, stream);
                    (opened.0, opened.1?)
                }
            }
        };
        // Fails only when the line is over, and then the reply says why.
        if questions.send(Question { number, about: Some(about) }).await.is_err() {
            tracing::trace!("peer request sent on a closed RPC stream");
        }
        match answer.await.unwrap_or_else(|_| Err(Status::unavailable("the RPC stream to the peer was dropped")))? {
            answer::About::Refusal(refusal) => Err(Status::new(Code::from_i32(refusal.code), refusal.message)),
            answer => {
                Q::answer(answer).ok_or_else(|| Status::internal("peer response does not match the request type"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use bytes::Bytes;
    use tonic::{ConnectError, body::Body};
    use tower::{ServiceExt, service_fn, util::BoxCloneSyncService};
    use xebec_proto::was_not_sent;
    use xebec_store_core::{Command, Revision};

    use super::*;
    use crate::{
        cluster::identity::Identity,
        peer_service::PeerService,
        start::ELECTION_MILLIS_DEFAULT,
        storage::env::StorageEnv,
        testing::lone_member,
        transport::{
            channel::{Dialer, TransportError},
            peers::Peers,
        },
        types::MemberNode,
        write::queue::BATCH_COMMANDS_MAX,
    };

    #[tokio::test]
    async fn lines_carry_answers_and_refusals_and_are_opened_again_when_they_are_over() {
        let dir = tempfile::tempdir().unwrap();
        let member = lone_member(dir.path(), ELECTION_MILLIS_DEFAULT, StorageEnv::default()).await;
        assert!(matches!(member.propose(Command::Compact { revision: Revision(99) }).await, Ok(Err(_))));
        let is_cut = Arc::new(AtomicBool::new(true));
        let (routes, cut) = (PeerService::routes(&member), is_cut.clone());
        let transport = service_fn(move |request: http::Request<Body>| {
            let (routes, is_cut) = (routes.clone(), cut.load(Ordering::Relaxed));
            async move {
                if is_cut {
                    return Err(TransportError(Box::new(ConnectError("refused".into()))));
                }
                Ok(routes.oneshot(request).await.unwrap_or_else(|never| match never {}))
            }
        });
        let dialer: Dialer = Arc::new(move |_: &[String]| Ok(BoxCloneSyncService::new(transport.clone())));
        let identity = Identity { member: 7, cluster: member.cluster_id() };
        let peers = Peers::new(
            identity,
            dialer,
            Handle::current(),
            member.0.node.members_watch(),
            member.0.removal.exit_signal.clone(),
        );
        let (to, node) = (member.id(), MemberNode::default());
        assert!(was_not_sent(&peers.ask(to, &node, TermRequest {}).await.unwrap_err()));
        is_cut.store(false, Ordering::Relaxed);
        let (term, read) =
            tokio::join!(peers.ask(to, &node, TermRequest {}), peers.ask(to, &node, ReadIndexRequest::default()));
        assert_eq!(term.unwrap().term, member.0.node.term_of_vote());
        assert_eq!(read.unwrap().index, *member.feed().applied().borrow());
        let too_many = ProposeRequest { format: 0, commands: vec![Bytes::new(); BATCH_COMMANDS_MAX + 1] };
        assert_eq!(peers.ask(to, &node, too_many).await.unwrap_err().code(), Code::InvalidArgument);
        member.stop().await;
    }
}
