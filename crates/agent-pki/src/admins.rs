//! Makes Kubernetes follow the administrators in the cluster state.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::{join_all, select_ok};
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::time;
use khactl_kube::{Api, ApiError, admins};
use tokio::time::timeout;

use super::api_client::api_with_timeout;
use super::issue::spec_of;

/// The limit for each step of a command.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Creates and deletes bindings. Without a quorum it changes nothing, because this host's state
/// may lack a grant or a revocation.
///
/// # Errors
/// A call to the API fails.
pub async fn sync(cluster: &Cluster, api: &Api) -> Result<(), ApiError> {
    // A grant precedes its binding, so the state is read after the list.
    let stored = admins::list(api).await?;
    let changes = || admins::changes(&stored, &cluster.state().people.groups());
    if changes().is_empty() || cluster.barrier().await.is_err() {
        return Ok(());
    }
    admins::write(api, &changes()).await
}

/// The API servers, without the balancer, which may not have found them yet after a start.
pub struct Servers {
    all: Vec<Api>,
    first: Api,
}

impl Servers {
    /// Waits until one of them answers.
    ///
    /// # Errors
    /// Why none does.
    pub async fn find(cluster: &Cluster) -> Result<Self, String> {
        let state = cluster.state();
        let spec = spec_of(&state).map_err(|error| error.cause)?;
        let mut all = Vec::new();
        for host in state.control_planes() {
            let address = SocketAddr::new(host.address, spec.control_plane.api_server.port);
            let api = api_with_timeout(cluster, address, Some(CONNECT_TIMEOUT));
            all.push(api.map_err(|error| error.cause)?);
        }
        let silent = || "the Kubernetes API does not answer".to_owned();
        if all.is_empty() {
            return Err(silent());
        }
        let answers = all.iter().cloned().map(|api| {
            Box::pin(async move {
                while admins::list(&api).await.is_err() {
                    time::pause(RETRY_PAUSE).await;
                }
                Ok::<_, ()>(api)
            })
        });
        let answers: Vec<_> = answers.collect();
        let answered = timeout(STEP_TIMEOUT, select_ok(answers)).await;
        let (first, _) = answered.ok().and_then(Result::ok).ok_or_else(silent)?;
        Ok(Self { all, first })
    }

    /// Runs [`sync`], and waits until each API server that answers treats `group` as expected.
    ///
    /// # Errors
    /// Why that is not confirmed.
    pub async fn settle(
        &self,
        cluster: &Cluster,
        group: &str,
        is_admin: bool,
    ) -> Result<(), String> {
        let synced = timeout(STEP_TIMEOUT, sync(cluster, &self.first)).await;
        let answers = join_all(self.all.iter().map(|api| verdict(api, group, is_admin))).await;
        if answers.contains(&Some(is_admin)) && !answers.contains(&Some(!is_admin)) {
            return Ok(());
        }
        Err(match synced {
            Ok(Err(error)) => format!("the binding {group} cannot be changed: {error}"),
            _ => format!("the API servers do not confirm the change of the binding {group}"),
        })
    }
}

/// The server's last answer to whether the group is an administrator; `None` if it gives none.
async fn verdict(api: &Api, group: &str, expected: bool) -> Option<bool> {
    let mut last = None;
    let ask = async {
        while let Ok(answer) = admins::is_admin(api, group).await {
            last = Some(answer);
            if answer == expected {
                break;
            }
            time::pause(RETRY_PAUSE).await;
        }
    };
    let _late = timeout(STEP_TIMEOUT, ask).await;
    last
}
