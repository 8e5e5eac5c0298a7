//! Samples the nodes' CPU and memory usage from the metrics API, which keeps no history.

use tokio::time::{Duration, sleep};

use super::{Api, feed::Publisher};
use crate::model::usage::UsageHistory;

const PATH: &str = "/apis/metrics.k8s.io/v1beta1/nodes";
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn follow(api: Api, publisher: Publisher<UsageHistory>) {
    let mut history = UsageHistory::default();
    // Pages must not wait for kubelets that do not respond.
    publisher.publish(history.clone());
    loop {
        match api.get(PATH).await {
            Ok(list) => history.record(&list),
            Err(error) => history = UsageHistory::unavailable(error.to_string()),
        }
        publisher.publish(history.clone());
        sleep(SAMPLE_INTERVAL).await;
    }
}
