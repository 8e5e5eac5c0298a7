//! A client that calls one server and records the responses for comparison.

use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};
use xebec_proto::etcdserverpb::{Member, MemberListRequest, cluster_client::ClusterClient};

use crate::differential::calls::{Answer, Call};
use crate::differential::server::Server;
use crate::differential::step::brief;
use crate::processes::{PATIENCE, wait_for};

pub struct Caller {
    pub channel: Channel,
    /// The etcd version. Scenarios skip what that version did differently.
    pub etcd: (u32, u32),
    /// The auth token; anonymous without one.
    pub token: Option<String>,
    /// The server, as it lists itself.
    pub member: Member,
    /// The latest revision that the server has told.
    pub revision: i64,
    /// Server-specific names and their replacements in the record.
    aliases: Vec<(String, String)>,
    record: Vec<Line>,
}

/// A call and its outcome.
struct Line {
    call: String,
    outcome: String,
    /// What the header said, if there was one.
    revision: Option<i64>,
}

impl Line {
    fn shown(&self) -> String {
        format!("{} at {:?}", self.outcome, self.revision)
    }
}

/// The next message of a stream, as if it answered a call.
pub async fn next<T>(stream: &mut Streaming<T>) -> Result<Response<T>, Status> {
    match timeout(PATIENCE, stream.message()).await {
        Ok(message) => message?.map(Response::new).ok_or_else(|| Status::unknown("the stream has ended")),
        Err(_) => Err(Status::deadline_exceeded("no message")),
    }
}

/// The first message of a stream. Some servers refuse before there is a stream, others in it.
pub async fn first<T>(opened: Result<Response<Streaming<T>>, Status>) -> Result<Response<T>, Status> {
    let mut stream = opened?.into_inner();
    next(&mut stream).await
}

/// All messages of a stream that ends by itself.
pub async fn all<T>(opened: Result<Response<Streaming<T>>, Status>) -> Result<Response<Vec<T>>, Status> {
    let mut stream = opened?.into_inner();
    let mut messages = Vec::new();
    while let Some(message) = stream.message().await? {
        messages.push(message);
    }
    Ok(Response::new(messages))
}

impl Caller {
    pub async fn of(server: &Server, etcd: (u32, u32)) -> Caller {
        let channel = server.channels[0].clone();
        let member = wait_for("a member that has told its name", || async {
            let listed = ClusterClient::new(channel.clone()).member_list(MemberListRequest::default()).await;
            listed.unwrap().into_inner().members.into_iter().find(|member| !member.name.is_empty())
        })
        .await;
        let mut caller = Caller::new(channel, etcd, member.clone());
        caller.call_it(member.id.to_string(), "itself");
        caller.call_it(member.peer_ur_ls[0].clone(), "its peer URL");
        caller.call_it(member.client_ur_ls[0].clone(), "its client URL");
        caller.call_it(format!("{:?}", member.name), "its name");
        caller
    }

    /// A caller without aliases.
    pub fn new(channel: Channel, etcd: (u32, u32), member: Member) -> Caller {
        Caller { channel, etcd, token: None, member, revision: 0, aliases: Vec::new(), record: Vec::new() }
    }

    /// The same on another connection, unauthenticated.
    pub fn on(&self, channel: Channel) -> Caller {
        let Caller { etcd, member, aliases, .. } = self;
        let member = member.clone();
        let aliases = aliases.clone();
        Caller { channel, etcd: *etcd, token: None, member, revision: 0, aliases, record: Vec::new() }
    }

    /// Records `alias` from now on in place of a server-specific name, such as a member ID or URL.
    pub fn call_it(&mut self, name: String, alias: impl Into<String>) {
        self.aliases.push((name, alias.into()));
    }

    /// A request as this caller sends it.
    pub fn signed<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.parse().unwrap());
        }
        request
    }

    /// Makes a call and records the response.
    pub async fn call<C: Call>(&mut self, request: C) -> Option<C::Answer> {
        self.call_but(request, |_| {}).await
    }

    /// Makes a call that etcd answers in this way since `version` only.
    pub async fn call_since<C: Call>(&mut self, version: (u32, u32), request: C) {
        if self.etcd >= version {
            self.call(request).await;
        }
    }

    /// Makes a call and records the response as normalized by `blur`.
    pub async fn call_but<C: Call>(&mut self, request: C, blur: impl FnOnce(&mut C::Answer)) -> Option<C::Answer> {
        let call = brief(&format!("{request:?}"));
        let answered = self.ask(request).await;
        self.note_blurred(&call, answered, blur)
    }

    /// Retries a call while it fails with this transient error, and records the final response.
    pub async fn call_past<C: Call + Clone>(&mut self, passing: &str, request: C) -> Option<C::Answer> {
        let caller = &*self;
        let answered = wait_for(&format!("another answer than {passing:?}"), || async {
            let answered = caller.ask(request.clone()).await;
            let is_passing = matches!(&answered, Err(status) if status.message() == passing);
            (!is_passing).then_some(answered)
        })
        .await;
        self.note_blurred(&brief(&format!("{request:?}")), answered, |_| {})
    }

    async fn ask<C: Call>(&self, request: C) -> Result<Response<C::Answer>, Status> {
        let answered = timeout(PATIENCE, C::send(self.channel.clone(), self.signed(request))).await;
        answered.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))
    }

    fn note_blurred<T: Answer>(
        &mut self,
        call: &str,
        answered: Result<Response<T>, Status>,
        blur: impl FnOnce(&mut T),
    ) -> Option<T> {
        let blurred = answered.map(|mut answer| {
            blur(answer.get_mut());
            answer.get_mut().blur(self.etcd);
            answer
        });
        self.note(call, blurred)
    }

    /// Records a call's outcome.
    pub fn note<T: Answer>(&mut self, call: &str, answered: Result<Response<T>, Status>) -> Option<T> {
        let mut revision = None;
        let (outcome, answer) = match answered {
            Ok(response) => {
                let mut answer = response.into_inner();
                if let Some(header) = answer.take_header() {
                    let is_complete = header.cluster_id != 0 && header.member_id != 0 && header.raft_term != 0;
                    assert!(is_complete, "a header without identities: {header:?}");
                    self.revision = self.revision.max(header.revision);
                    revision = Some(header.revision);
                }
                (format!("{answer:?}"), Some(answer))
            }
            Err(status) => (format!("{:?}: {}", status.code(), status.message()), None),
        };
        let line = Line { call: self.nameless(call), outcome: self.nameless(&outcome), revision };
        self.record.push(line);
        answer
    }

    /// Removes the last call's outcome from the record and returns it for a custom comparison.
    pub fn last(&mut self) -> String {
        self.record.pop().expect("a call was made").shown()
    }

    fn nameless(&self, text: &str) -> String {
        self.aliases.iter().fold(text.to_owned(), |text, (name, alias)| text.replace(name.as_str(), alias))
    }

    /// The calls for which this server's response differs from etcd's.
    pub fn differences(&self, etcd: &Caller) -> Vec<String> {
        assert_eq!(self.record.len(), etcd.record.len(), "a scene must not depend on what is answered");
        let is_same = |theirs: &Line, ours: &Line| {
            // Some of etcd's answers have no header, more of them in older versions: Xebec's may have one.
            let is_same_revision = theirs.revision.is_none() || theirs.revision == ours.revision;
            is_same_revision && theirs.call == ours.call && theirs.outcome == ours.outcome
        };
        let pairs = etcd.record.iter().zip(&self.record).filter(|(theirs, ours)| !is_same(theirs, ours));
        pairs
            .map(|(theirs, ours)| format!("{}\n  etcd:  {}\n  Xebec: {}", ours.call, theirs.shown(), ours.shown()))
            .collect()
    }
}
