//! The cache of a resource that only later Kubernetes versions serve.
//!
//! Discovery is asked periodically. While it lists the resource, a watch fills the cache. Otherwise there is no watch, which
//! could only fail, and the cache is empty: its handlers see every object deleted. A failed discovery changes nothing.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use kube::Client;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use xebec_client::{Cache, cache::Cached, error_text::with_causes, failure};
use xebec_controllers_core::meta::Object;

use crate::informer::Informer;

/// Time between two discoveries, and the longest that one may take.
const DISCOVERY_PERIOD: Duration = Duration::from_secs(10);

/// An informer that is empty while its resource is not served.
pub(crate) struct LaterInformer<K> {
    pub(crate) objects: Arc<Informer<K>>,
    /// The cache that fills `objects`, and what is cancelled when it stops.
    source: Mutex<Option<(Cache<K>, CancellationToken)>>,
    is_served: AtomicBool,
    served_handlers: Mutex<Vec<Box<dyn Fn() + Send + Sync>>>,
}

impl<K: Cached + Object> LaterInformer<K> {
    /// Follows the resource until `stop`.
    pub(crate) fn start(client: &Client, stop: &CancellationToken) -> Arc<Self> {
        let informer = Arc::new(Self {
            objects: Informer::new(Cache::fixed([])),
            source: Mutex::default(),
            is_served: AtomicBool::new(false),
            served_handlers: Mutex::default(),
        });

        let follow = Arc::clone(&informer).follow(client.clone(), stop.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(follow));
        informer
    }

    /// Whether the resource is served, and the cache has its objects.
    pub(crate) fn is_served(&self) -> bool {
        self.is_served.load(Ordering::SeqCst)
    }

    /// Calls `handler` whenever [`Self::is_served`] becomes true.
    pub(crate) fn on_served(&self, handler: impl Fn() + Send + Sync + 'static) {
        self.served_handlers.lock().push(Box::new(handler));
    }

    pub(crate) fn catch_up(&self) {
        if let Some((source, _)) = &*self.source.lock() {
            source.catch_up();
        }
    }

    /// Waits until the cache has caught up, or the resource turns out to be no longer served.
    pub(crate) async fn caught_up(&self) {
        let Some((source, watch)) = self.source.lock().clone() else { return };
        watch.run_until_cancelled(source.caught_up()).await;
    }

    async fn follow(self: Arc<Self>, client: Client, stop: CancellationToken) {
        loop {
            until_discovery_says::<K>(&client, true).await;

            let watch = stop.child_token();
            let source = Cache::<K>::start(client.clone(), watch.clone());
            *self.source.lock() = Some((source.clone(), watch.clone()));
            // Held while a change is copied, so that none arrives after the cache was emptied.
            let is_copying = Arc::new(Mutex::new(true));
            self.copy_from(&source, &is_copying);
            // Masters may differ for some seconds, and must not be asked in turn without a pause.
            tokio::time::sleep(DISCOVERY_PERIOD).await;
            until_discovery_says::<K>(&client, false).await;

            *self.source.lock() = None;
            *is_copying.lock() = false;
            self.is_served.store(false, Ordering::SeqCst);
            for key in self.objects.keys() {
                self.objects.remove(&key);
            }
            // Last, so that a controller that waits for the cache finds it empty.
            watch.cancel();
        }
    }

    fn copy_from(self: &Arc<Self>, source: &Cache<K>, is_copying: &Arc<Mutex<bool>>) {
        let informer = Arc::clone(self);
        let may_copy = Arc::clone(is_copying);
        source.on_change(move |change| {
            let may_copy = may_copy.lock();
            match &change.new {
                _ if !*may_copy => {}
                Some(object) => informer.objects.apply(K::clone(object)),
                None => informer.objects.remove(&change.key),
            }
        });

        let informer = Arc::clone(self);
        let may_copy = Arc::clone(is_copying);
        source.on_list(move || {
            let may_copy = may_copy.lock();
            if *may_copy && !informer.is_served.swap(true, Ordering::SeqCst) {
                for handler in &*informer.served_handlers.lock() {
                    handler();
                }
            }
        });
    }
}

async fn until_discovery_says<K: Object>(client: &Client, is_served: bool) {
    while discover(client, K::API_VERSION, K::URL_PATH_SEGMENT).await != Some(is_served) {
        tokio::time::sleep(DISCOVERY_PERIOD).await;
    }
}

/// Whether a resource is served in this version; `None` if the API server does not say.
async fn discover(client: &Client, group_version: &str, plural: &str) -> Option<bool> {
    match tokio::time::timeout(DISCOVERY_PERIOD, client.list_api_group_resources(group_version)).await.ok()? {
        Ok(list) => Some(list.resources.iter().any(|resource| resource.name == plural)),
        Err(error) if failure::is_not_found(&error) => Some(false),
        Err(error) => {
            tracing::debug!(group_version, error = with_causes(&error), "failed to discover resources");
            None
        }
    }
}
