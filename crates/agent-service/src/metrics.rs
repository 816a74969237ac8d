//! Port 9440: `/metrics`, `/healthz`, `/readyz` and the components' own metrics. Loopback is open; the host's address needs a reader.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use khactl_agent_pki::clients::{self, Client};
use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::time;
use khactl_agent_status::metrics;
use khactl_agent_vip::client::VipClient;
use khactl_errors::{chain, codes};
use khactl_host::metrics::{ETCD_PORT, scrape};
use khactl_model::component::ComponentName;
use khactl_model::metrics::PORT;
use khactl_model::spec::ValidSpec;
use khactl_model::state::UserRole;
use khactl_model::status::Problem;
use khactl_net::{Caller, LiveCertificate, LoopbackListener, NetError, TlsListener};
use khactl_pki::CaName;
use tokio::sync::Semaphore;
use tonic::service::Routes;

use super::access::{self, Level};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The limit on concurrent scrapes per listener.
const SCRAPES_MAX: usize = 16;
const TEXT_FORMAT: [(header::HeaderName, &str); 1] = [(
    header::CONTENT_TYPE,
    "text/plain; version=0.0.4; charset=utf-8",
)];
/// Kubernetes lets this group read metrics and nothing else of interest.
const SCRAPER: Client<'static> = Client {
    user: "khactl:metrics",
    group: Some("system:monitoring"),
    life: Duration::from_mins(10),
};

struct Endpoint {
    agent: Arc<Agent>,
    khavip: VipClient,
    spec: Mutex<CurrentSpec>,
    scrapes: Semaphore,
    needs_reader: bool,
}

impl Endpoint {
    fn routes(agent: &Arc<Agent>, needs_reader: bool) -> Routes {
        let endpoint = Arc::new(Self {
            agent: Arc::clone(agent),
            khavip: VipClient::new(&agent.config.vip_socket()),
            spec: Mutex::default(),
            scrapes: Semaphore::new(SCRAPES_MAX),
            needs_reader,
        });
        Router::new()
            .route("/metrics", get(own))
            .route("/metrics/{component}", get(component))
            .route("/healthz", get(async || "ok\n"))
            .route("/readyz", get(ready))
            .layer(middleware::from_fn_with_state(Arc::clone(&endpoint), admit))
            .with_state(endpoint)
            .into()
    }

    fn spec(&self, cluster: &Cluster) -> Option<Arc<ValidSpec>> {
        self.spec
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .of(&cluster.state())
    }
}

async fn admit(State(endpoint): State<Arc<Endpoint>>, request: Request, next: Next) -> Response {
    let caller = request
        .extensions()
        .get::<Caller>()
        .cloned()
        .unwrap_or_default();
    if endpoint.needs_reader
        && access::require(&endpoint.agent, &caller, Level::Role(UserRole::Reader)).is_err()
    {
        if let Some(member) = endpoint.agent.member() {
            let cause = "the metrics need the reader role";
            super::refusals::record(&member, &caller, request.uri().path(), cause);
        }
        return (
            StatusCode::FORBIDDEN,
            "this address requires a client certificate from `khactl user add`\n",
        )
            .into_response();
    }
    let Ok(_permit) = endpoint.scrapes.try_acquire() else {
        return (
            StatusCode::TOO_MANY_REQUESTS,
            "too many requests at one time\n",
        )
            .into_response();
    };
    next.run(request).await
}

async fn own(State(endpoint): State<Arc<Endpoint>>) -> Response {
    let member = endpoint.agent.member();
    let spec = member
        .as_ref()
        .and_then(|member| endpoint.spec(&member.cluster));
    let khavip = endpoint.khavip.raw_status().await;
    match metrics::render(member.as_deref(), spec.as_deref(), khavip.as_ref()) {
        Ok(text) => (TEXT_FORMAT, text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}

async fn ready(State(endpoint): State<Arc<Endpoint>>) -> (StatusCode, String) {
    match metrics::unready(endpoint.agent.member().as_deref()) {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
    }
}

async fn component(State(endpoint): State<Arc<Endpoint>>, Path(name): Path<String>) -> Response {
    let member = endpoint
        .agent
        .member()
        .filter(|member| member.cluster.state().runs_etcd());
    let target = ComponentName::parse(&name).and_then(|name| match name {
        ComponentName::Etcd => Some((name, ETCD_PORT)),
        ComponentName::KubeControllerManager => Some((name, 10257)),
        ComponentName::KubeScheduler => Some((name, 10259)),
        _ => None,
    });
    let (Some(member), Some((name, default_port))) = (member, target) else {
        return (StatusCode::NOT_FOUND, "only etcd, kube-controller-manager and kube-scheduler of a managed cluster are served here\n").into_response();
    };
    let port = endpoint.spec(&member.cluster).and_then(|spec| {
        spec.control_plane
            .extra_args(name)?
            .get("secure-port")?
            .parse()
            .ok()
    });
    let issue = || {
        clients::issue(
            &member.cluster,
            CaName::Kubernetes,
            &SCRAPER,
            "scrape a component",
        )
    };
    let scraped = match (name != ComponentName::Etcd).then(issue).transpose() {
        Ok(identity) => {
            scrape(
                port.unwrap_or(default_port),
                identity
                    .map(|issued| issued.pem())
                    .as_ref()
                    .map(|pem| pem.as_str()),
            )
            .await
        }
        Err(error) => Err(error.into()),
    };
    match scraped {
        Ok(text) => (TEXT_FORMAT, text).into_response(),
        Err(error) => (
            StatusCode::BAD_GATEWAY,
            format!("cannot scrape {name}: {error}\n"),
        )
            .into_response(),
    }
}

/// Tries to bind until it succeeds. Meanwhile the status has an advisory.
async fn bind<T, F: Future<Output = Result<T, NetError>>>(
    agent: &Agent,
    address: IpAddr,
    attempt: impl Fn() -> F,
) -> T {
    loop {
        match attempt().await {
            Ok(listener) => {
                clear_fault(agent, address);
                return listener;
            }
            Err(error) => agent.metrics_faults.send_modify(|faults| {
                let text = format!("the metrics are not served: {}", chain(&error));
                let problem = Problem::new(codes::METRICS_PORT_UNAVAILABLE, text)
                    .on(&agent.config.host_name)
                    .about(address);
                if faults.insert(address, problem).is_none() {
                    tracing::warn!(%error, "the metrics are not served");
                }
            }),
        }
        time::pause(RETRY_INTERVAL).await;
    }
}

fn clear_fault(agent: &Agent, address: IpAddr) {
    agent
        .metrics_faults
        .send_if_modified(|faults| faults.remove(&address).is_some());
}

/// Serves loopback from khad's start, also on a host that is not a member.
pub fn serve_loopback(agent: &Arc<Agent>) {
    let (tasks, agent) = (&agent.tasks, Arc::clone(agent));
    tasks.spawn("serve metrics on loopback", async move {
        let listener = tokio::select! {
            listener = bind(&agent, Ipv4Addr::LOCALHOST.into(), || LoopbackListener::bind(PORT)) => listener,
            () = agent.tasks.stopping() => return,
        };
        if let Err(error) = listener.serve(Endpoint::routes(&agent, false), agent.tasks.stopping()).await {
            tracing::error!(error = %chain(&error), "serving the metrics failed");
        }
    });
}

/// Serves the host's own address while `spec.metrics.remote` is set.
pub fn serve_remote(agent: &Arc<Agent>, cluster: &Arc<Cluster>, live: Arc<LiveCertificate>) {
    let (tasks, agent, cluster) = (&agent.tasks, Arc::clone(agent), Arc::clone(cluster));
    tasks.spawn("serve metrics remotely", async move {
        let address = SocketAddr::new(cluster.record.address, PORT);
        let serve = async {
            loop {
                await_remote(&cluster, true).await;
                let listener = tokio::select! {
                    listener = bind(&agent, address.ip(), || TlsListener::bind(address, &live)) => listener,
                    () = await_remote(&cluster, false) => {
                        clear_fault(&agent, address.ip());
                        continue;
                    }
                };
                if let Err(error) = listener.with_http1().serve(Endpoint::routes(&agent, true), await_remote(&cluster, false)).await {
                    tracing::error!(error = %chain(&error), "serving the metrics failed");
                    time::pause(RETRY_INTERVAL).await;
                }
            }
        };
        tokio::select! {
            () = serve => {}
            () = agent.tasks.stopping() => {}
        }
    });
}

async fn await_remote(cluster: &Cluster, wanted: bool) {
    let (mut applied, mut spec) = (cluster.raft.applied(), CurrentSpec::default());
    while spec
        .of(&cluster.state())
        .is_some_and(|spec| spec.metrics.remote)
        != wanted
    {
        if applied.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
