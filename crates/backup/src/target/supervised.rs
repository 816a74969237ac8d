//! Cancels calls to an unresponsive remote target, long before their own retries would time out.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::{sleep, timeout};

use super::Target;
use crate::{Error, Result};

/// A target that is [probed](Target::probe) while a call takes long. The call fails if a probe gets no answer, so a slow
/// transfer continues for as long as the target responds.
#[derive(Debug)]
pub struct Supervised {
    pub inner: Arc<dyn Target>,
    /// The target's name in messages.
    pub location: String,
    /// The cluster to probe for.
    pub cluster_id: String,
    /// How long a probe may take. A call is probed after each sixth of this.
    pub limit: Duration,
}

impl Supervised {
    async fn supervise<T>(&self, call: impl Future<Output = Result<T>>) -> Result<T> {
        let unanswered = async {
            loop {
                sleep(self.limit / 6).await;
                let probe = self.inner.probe(&self.cluster_id);
                if timeout(self.limit, probe).await.is_err() {
                    return self.stalled();
                }
            }
        };
        tokio::select! {
            biased;
            result = call => result,
            error = unanswered => Err(error),
        }
    }

    fn stalled(&self) -> Error {
        Error::Stalled {
            what: self.location.clone(),
            limit: self.limit,
        }
    }
}

#[async_trait]
impl Target for Supervised {
    async fn list(
        &self,
        directory: &str,
        after: &str,
        visit: &mut (dyn for<'a> FnMut(&'a str, u64) + Send),
    ) -> Result<()> {
        self.supervise(self.inner.list(directory, after, visit))
            .await
    }

    async fn clusters(&self) -> Result<Vec<String>> {
        self.supervise(self.inner.clusters()).await
    }

    async fn put(&self, path: &str, file: &Path) -> Result<()> {
        self.supervise(self.inner.put(path, file)).await
    }

    async fn get(
        &self,
        path: &str,
        into: &Path,
        progress: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<()> {
        let result = self.supervise(self.inner.get(path, into, progress)).await;
        crate::files::remove_on_error(into, result).await
    }

    async fn read(&self, path: &str) -> Result<Vec<u8>> {
        self.supervise(self.inner.read(path)).await
    }

    async fn delete(&self, paths: &[String]) -> Result<()> {
        self.supervise(self.inner.delete(paths)).await
    }

    async fn probe(&self, cluster_id: &str) -> Result<()> {
        let answer = timeout(self.limit, self.inner.probe(cluster_id)).await;
        answer.unwrap_or_else(|_| Err(self.stalled()))
    }
}
