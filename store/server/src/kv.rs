//! The KV service.

use std::{error::Error, io, pin::Pin, sync::Arc};

use futures::Stream;
use prost::Message;
use tonic::{Request, Response, Status};
use xebec_proto::etcdserverpb::{self as pb, kv_server::Kv};
use xebec_store_core::{Command, Range, Response as Outcome, Revision, Txn, TxnResponse, validate};
use xebec_store_disk::View;

use crate::{
    auth::{Credentials, Demand, permit},
    context::Context,
    convert, metered,
    proposal::Proposal,
    range_read,
    response_budget::{Reservation, Shares, holding},
    status::{self, IntoStatus},
};

pub(crate) struct KvService(pub Context);

/// The error for a response type that does not match its command, which is a bug in the apply path.
fn mismatch() -> Status {
    tracing::error!("response type does not match the command");
    Status::internal("etcdserver: internal error")
}

/// The error of an incomplete physical compaction. Never NOSPACE, which would imply that the compaction was rejected.
fn not_removed(error: io::Error) -> Status {
    tracing::warn!(
        error = &error as &dyn Error,
        "physical compaction applied, but not all compacted versions are removed yet"
    );
    match error.kind() {
        io::ErrorKind::TimedOut => status::timed_out(),
        io::ErrorKind::StorageFull => status::stopped(),
        _ => Status::internal("etcdserver: old versions cannot be removed"),
    }
}

impl KvService {
    /// Validates and authorizes a Range, and returns it with the view to read.
    pub async fn open_range(&self, request: Request<pb::RangeRequest>) -> Result<(Arc<View>, Range), Status> {
        self.0.check_leader(request.metadata())?;
        let credentials = Credentials::of(&request);
        let request = request.into_inner();
        let serializable = request.serializable;
        if !serializable && self.0.member.is_learner() {
            return Err(status::not_for_learners());
        }
        let range = convert::range(request)?;
        validate::range(&range).map_err(IntoStatus::into_status)?;
        let (view, caller) = self.0.view_as(&credentials, serializable).await?;
        permit(&view, &caller, Demand::Read(&range.range))?;
        self.0.metrics.ranges.inc();
        Ok((view, range))
    }

    pub fn validated_txn(&self, request: pb::TxnRequest) -> Result<Txn, Status> {
        convert::check_txn(&request, self.0.limits.txn_ops_max).map_err(IntoStatus::into_status)?;
        let txn = convert::txn(request)?;
        validate::txn_overlaps(&txn).map_err(IntoStatus::into_status)?;
        Ok(txn)
    }

    /// Proposes a write transaction, given the size of its request.
    pub async fn write_txn(
        &self,
        credentials: &Credentials,
        txn: Txn,
        request_bytes: usize,
    ) -> Result<(TxnResponse, Option<Reservation>), Status> {
        let has_put = txn.has_put();
        let command = Command::Txn(txn);
        if has_put {
            self.0.check_quota(request_bytes).await?;
        } else {
            self.0.check_space_to_delete(&command).await?;
        }
        let share = metered::reserve_answer(&self.0, credentials, &command).await?;
        match self.0.propose_as(credentials, Proposal::of(command, request_bytes)).await? {
            Outcome::Txn(response) => Ok((response, share)),
            _ => Err(mismatch()),
        }
    }
}

#[tonic::async_trait]
impl Kv for KvService {
    type RangeStreamStream = Pin<Box<dyn Stream<Item = Result<pb::RangeStreamResponse, Status>> + Send>>;

    async fn range(&self, request: Request<pb::RangeRequest>) -> Result<Response<pb::RangeResponse>, Status> {
        let page_bytes = range_read::page_bytes(request.metadata())?;
        let (view, range) = self.open_range(request).await?;
        let (response, share) = range_read::read(&self.0, view, range, page_bytes).await?;
        let header = self.0.header(response.revision);
        Ok(holding(share, convert::range_response(Some(header), response)))
    }

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        self.0.check_leader(request.metadata())?;
        let credentials = Credentials::of(&request);
        let request = request.into_inner();
        let serializable = request.serializable;

        let range = convert::range(request)?;
        validate::range(&range).map_err(IntoStatus::into_status)?;
        range_read::check_streamable(&range)?;

        let (view, caller) = self.0.view_as(&credentials, serializable).await?;
        permit(&view, &caller, Demand::Read(&range.range))?;
        self.0.metrics.ranges.inc();

        let shares = Shares::default();
        let chunks: Self::RangeStreamStream = Box::pin(range_read::stream(self.0.clone(), view, range, shares.clone()));
        let mut response = Response::new(chunks);
        response.extensions_mut().insert(shares);
        Ok(response)
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        self.0.check_leader(request.metadata())?;
        let credentials = Credentials::of(&request);
        let request = request.into_inner();
        let bytes = request.encoded_len();
        let put = convert::put(request);
        validate::put(&put).map_err(IntoStatus::into_status)?;
        self.0.check_quota(bytes).await?;
        let proposal = Proposal::of(Command::Put(put), bytes);
        let Outcome::Put(response) = self.0.propose_as(&credentials, proposal).await? else {
            return Err(mismatch());
        };
        let header = self.0.header(response.revision);
        Ok(Response::new(convert::put_response(Some(header), response)))
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        self.0.check_leader(request.metadata())?;
        let credentials = Credentials::of(&request);
        let request = request.into_inner();
        let bytes = request.encoded_len();

        let delete = convert::delete_range(request);
        validate::delete_range(&delete).map_err(IntoStatus::into_status)?;
        let command = Command::DeleteRange(delete);

        self.0.check_space_to_delete(&command).await?;
        let share = metered::reserve_answer(&self.0, &credentials, &command).await?;

        let outcome = self.0.propose_as(&credentials, Proposal::of(command, bytes)).await?;
        let Outcome::DeleteRange(response) = outcome else {
            return Err(mismatch());
        };

        let header = self.0.header(response.revision);
        Ok(holding(share, convert::delete_response(Some(header), response)))
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        self.0.check_leader(request.metadata())?;
        let credentials = Credentials::of(&request);
        let request = request.into_inner();
        let bytes = request.encoded_len();
        let serializable = convert::is_serializable(&request);
        let txn = self.validated_txn(request)?;
        let (response, share) = if txn.is_read_only() {
            let (view, caller) = self.0.view_as(&credentials, serializable).await?;
            metered::read_txn(&self.0, view, caller, txn).await?
        } else {
            self.write_txn(&credentials, txn, bytes).await?
        };
        let header = self.0.header(response.revision);
        Ok(holding(share, convert::txn_response(Some(header), response)))
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        self.0.check_leader(request.metadata())?;
        let credentials = Credentials::of(&request);
        let request = request.into_inner();
        let command = Command::Compact { revision: Revision(request.revision) };
        let Outcome::Compact(response) = self.0.propose_as(&credentials, command).await? else {
            return Err(mismatch());
        };
        if request.physical {
            // The proposal's own wait for the local apply times out silently; here that must be an error.
            self.0.view(false).await?;
            self.0.member.clean_keyspace_now().await.map_err(not_removed)?;
        }
        Ok(Response::new(pb::CompactionResponse { header: Some(self.0.header(response.revision)) }))
    }
}
