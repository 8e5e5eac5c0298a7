//! The Batch service: independent write transactions in one call (ADR 0114).

use futures::future::join_all;
use http::HeaderMap;
use prost::Message as _;
use tonic::{Code, Request, Response, Status};
use xebec_proto::{
    BATCH_TXNS_MAX,
    etcdserverpb::{TxnRequest, TxnResponse},
    xebec::batch::v1::{BatchTxnRequest, BatchTxnResponse, TxnResult, batch_server::Batch},
};

use xebec_store_core::{Command, Txn};

use crate::{
    auth::Credentials,
    convert,
    kv::KvService,
    metered::{self, FEW_KEYS},
    metrics::Call,
    response_budget::{Reservation, holding},
};

/// A batch that may return more keys than this is measured before it runs. Fewer fit into the default budget whatever their values.
const UNMEASURED_KEYS_MAX: usize = 128;

/// A transaction and the size of its request, or why it does not run.
type Prepared = Result<(Txn, usize), Status>;

#[tonic::async_trait]
impl Batch for KvService {
    async fn batch_txn(&self, request: Request<BatchTxnRequest>) -> Result<Response<BatchTxnResponse>, Status> {
        let credentials = Credentials::of(&request);
        let txns = request.into_inner().txns;
        if txns.len() > BATCH_TXNS_MAX {
            return Err(Status::invalid_argument(format!("xebec: a batch has at most {BATCH_TXNS_MAX} transactions")));
        }

        let mut txns: Vec<_> = txns.into_iter().map(|txn| self.prepare(txn)).collect();
        let share = self.reserve_responses(&credentials, &txns).await.unwrap_or_else(|refusal| {
            let message = format!("xebec: this batch's transactions need KV.Txn: {}", refusal.message());
            txns.iter_mut().filter(|txn| txn.is_ok()).for_each(|txn| *txn = Err(Status::unimplemented(&message)));
            None
        });

        let results = join_all(txns.into_iter().map(|txn| self.batched_txn(&credentials, txn))).await;
        let results = results.into_iter().map(|result| match result {
            Ok(response) => TxnResult { response: Some(response), ..TxnResult::default() },
            Err(status) => TxnResult { response: None, code: status.code().into(), message: status.message().into() },
        });
        Ok(holding(share, BatchTxnResponse { results: results.collect() }))
    }
}

impl KvService {
    fn prepare(&self, request: TxnRequest) -> Prepared {
        let bytes = request.encoded_len();
        let txn = self.validated_txn(request)?;
        // These reserve response budget, and a call must not wait for budget while it holds some.
        if txn.is_read_only() || txn.answered_keys() > FEW_KEYS {
            return Err(Status::unimplemented(format!(
                "xebec: a transaction that is read-only or may return more than {FEW_KEYS} keys needs KV.Txn"
            )));
        }
        Ok((txn, bytes))
    }

    async fn reserve_responses(
        &self,
        credentials: &Credentials,
        txns: &[Prepared],
    ) -> Result<Option<Reservation>, Status> {
        let runnable = || txns.iter().flatten().map(|(txn, _)| txn);
        if runnable().map(Txn::answered_keys).sum::<usize>() <= UNMEASURED_KEYS_MAX {
            return Ok(None);
        }
        metered::reserve_answers(&self.0, credentials, runnable().cloned().map(Command::Txn).collect()).await
    }

    async fn batched_txn(&self, credentials: &Credentials, prepared: Prepared) -> Result<TxnResponse, Status> {
        let (txn, bytes) = prepared?;

        // Counted as a call of its own too, since alerts on failed and slow writes read those series.
        let mut call = Call::begin(&self.0.metrics, "/etcdserverpb.KV/Txn", &HeaderMap::new());
        let written = self.write_txn(credentials, txn, bytes).await;
        call.end(written.as_ref().map_or_else(Status::code, |_| Code::Ok));

        let (response, _) = written?;
        Ok(convert::txn_response(Some(self.0.header(response.revision)), response))
    }
}
