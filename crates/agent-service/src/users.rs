//! Issues, renews and lists identities for remote access, and revokes people.

use std::time::Duration;

use khactl_agent_pki::admins::Servers;
use khactl_agent_pki::clients::{self, Client};
use khactl_agent_state::error::AgentError;
use khactl_agent_state::features;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_model::command::Command;
use khactl_model::state::{Key, PEOPLE_LEVEL, PeopleCommand, User, UserRole};
use khactl_net::{self as net, Identity};
use khactl_pki::{CERT_LIFETIME, CaName, CheckedRequest};
use khactl_plan::maintenance::people;
use khactl_plan::spec::features::Requirement;
use khactl_proto::v1::{self, users_server::Users};
use tonic::{Request, Response, Status};

use super::admin::AdminService;

const ADD: &str = "add a user";
const RENEW: &str = "renew an identity";
const NAME_BYTES_MAX: usize = 63;
/// Longer than `root@` and any host name.
const PERSON_BYTES_MAX: usize = 260;

/// `root` is the Unix socket's name in the audit trail.
fn validate(request: &v1::AddUserRequest) -> Result<(UserRole, Duration), AgentError> {
    let invalid =
        |cause: &str, advice: &str| AgentError::new(codes::USER_INVALID, ADD, cause, advice);
    let name = &request.name;
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
    if name.len() > NAME_BYTES_MAX
        || !name.starts_with(|first: char| first.is_ascii_alphanumeric())
        || !name.bytes().all(allowed)
        || name.split('@').next() == Some("root")
    {
        return Err(invalid(
            "the name is invalid or reserved",
            "use up to 63 letters, digits and the characters . _ - @, beginning with a letter or digit, other than `root`",
        ));
    }
    let role = UserRole::parse(&request.role)
        .ok_or_else(|| invalid("the role is unknown", "use reader, operator or admin"))?;
    let life = Duration::from_millis(request.ttl_ms);
    if !(Duration::from_secs(1)..=CERT_LIFETIME).contains(&life) {
        return Err(invalid(
            "the lifetime is out of range",
            "set --ttl between 1s and 365d",
        ));
    }
    Ok((role, life))
}

#[tonic::async_trait]
impl Users for AdminService {
    async fn add(
        &self,
        request: Request<v1::AddUserRequest>,
    ) -> Result<Response<v1::AddUserResponse>, Status> {
        let (actor, member) = (self.actor(&request), self.member(ADD)?);
        let (role, life) = validate(request.get_ref())?;
        let name = request.into_inner().name;
        let client = Client {
            user: &name,
            group: Some(Identity::organization(role)),
            life,
        };
        let issued = clients::issue(&member.cluster, CaName::Agents, &client, ADD)?;
        let expires_at_ms = issued.facts.not_after_s * 1_000;
        let user = User {
            name,
            role,
            key_pin: issued.facts.pin.to_hex(),
            expires_at_ms,
        };
        member
            .cluster
            .propose(&actor, Command::AddUser(user))
            .await
            .map_err(|error| error.with_context(ADD))?;
        // Catch up so that the identity works on this host immediately. Ignore errors: the user is stored, so the identity must be
        // returned.
        let _behind = member.cluster.barrier().await;
        let identity_pem = format!(
            "{}{}",
            *issued.pem(),
            member
                .cluster
                .state()
                .trusted_pem(Key::Agents)
                .unwrap_or_default()
        );
        Ok(Response::new(v1::AddUserResponse {
            identity_pem,
            expires_at_ms,
        }))
    }

    async fn oidc_kubeconfig(
        &self,
        _request: Request<v1::OidcKubeconfigRequest>,
    ) -> Result<Response<v1::OidcKubeconfigResponse>, Status> {
        let member = self.member(khactl_agent_pki::kubeconfig::CONTEXT)?;
        let yaml = khactl_agent_pki::oidc::kubeconfig(&member.cluster.state())?;
        Ok(Response::new(v1::OidcKubeconfigResponse { yaml }))
    }

    async fn list(
        &self,
        _request: Request<v1::ListUsersRequest>,
    ) -> Result<Response<v1::ListUsersResponse>, Status> {
        let context = "list the users";
        let member = self.member(context)?;
        member.cluster.barrier_for(context).await?;
        let json =
            serde_json::to_string(&member.cluster.state().users.values().collect::<Vec<_>>())
                .expect("it has only text keys");
        Ok(Response::new(v1::ListUsersResponse { json }))
    }

    async fn revoke(
        &self,
        request: Request<v1::RevokeUserRequest>,
    ) -> Result<Response<v1::RevokeUserResponse>, Status> {
        let context = "revoke a user";
        let (actor, member) = (self.actor(&request), self.member(context)?);
        let mut name = request.into_inner().name;
        name.truncate(name.floor_char_boundary(PERSON_BYTES_MAX));
        let cluster = &member.cluster;
        cluster.barrier_for(context).await?;
        let group = cluster.state().people.group_of(&name);
        cluster
            .propose(&actor, Command::RevokeUser { name: name.clone() })
            .await
            .map_err(|error| error.with_context(context))?;
        let _behind = cluster.barrier().await;
        // The leader deletes the binding too, so the revocation does not depend on this.
        let unbind = async |group: &str| {
            let servers = Servers::find(cluster).await?;
            servers.settle(cluster, group, false).await
        };
        let unbound = match &group {
            Some(group) => Box::pin(unbind(group)).await,
            None => Ok(()),
        };
        let still_valid = people::still_valid(&cluster.state(), &name, time::wall_ms());
        Ok(Response::new(v1::RevokeUserResponse {
            still_valid_json: serde_json::to_string(&still_valid).expect("it has only text keys"),
            was_admin: group.is_some(),
            unconfirmed: unbound.err().unwrap_or_default(),
        }))
    }

    /// The key stays, so the present certificate remains valid if the answer is lost. The lifetime
    /// stays too, because it is an admin's choice.
    async fn renew(
        &self,
        request: Request<v1::RenewUserRequest>,
    ) -> Result<Response<v1::RenewUserResponse>, Status> {
        let (actor, member) = (self.actor(&request), self.member(RENEW)?);
        let (caller, cluster) = (net::caller(&request), &member.cluster);
        let checked = CheckedRequest::from_pem(&request.get_ref().request_pem).ok();
        let checked = checked.filter(|it| Some(it.pin().to_hex()) == caller.key_pin);
        let (Some(checked), Some((name, role)), Some(life)) =
            (checked, caller.identity.user(), caller.lifetime)
        else {
            let cause = "the request is not for the key of the caller's identity";
            let advice = "run `khactl user renew` with a context or `--identity`";
            return Err(AgentError::new(codes::IDENTITY_NOT_RENEWED, RENEW, cause, advice).into());
        };
        if !people::is_renewable(life) {
            let cause = "an identity that was issued for less than a week cannot be renewed";
            let advice = "ask an admin for a new one";
            return Err(AgentError::new(codes::IDENTITY_NOT_RENEWED, RENEW, cause, advice).into());
        }
        let client = Client {
            user: name,
            group: Some(Identity::organization(role)),
            life,
        };
        let (certificate_pem, facts) =
            clients::sign(cluster, CaName::Agents, &client, &checked, RENEW)?;
        let expires_at_ms = facts.not_after_s * 1_000;
        let renew = PeopleCommand::Renew {
            name: name.to_owned(),
            key_pin: facts.pin.to_hex(),
            expires_at_ms,
        };
        let renewed = cluster.propose(&actor, renew.into()).await;
        renewed.map_err(|error| error.with_context(RENEW))?;
        Ok(Response::new(v1::RenewUserResponse {
            certificate_pem,
            ca_pem: cluster.state().trusted_pem(Key::Agents).unwrap_or_default(),
            expires_at_ms,
        }))
    }

    async fn list_kubeconfigs(
        &self,
        _request: Request<v1::ListKubeconfigsRequest>,
    ) -> Result<Response<v1::ListKubeconfigsResponse>, Status> {
        let context = "list the kubeconfigs";
        let member = self.member(context)?;
        member.cluster.barrier_for(context).await?;
        let needed = Requirement::new(PEOPLE_LEVEL, "recording kubeconfigs");
        features::require(&member.cluster, context, Some(needed)).await?;
        let valid = people::valid_kubeconfigs(&member.cluster.state(), time::wall_ms());
        let json = serde_json::to_string(&valid).expect("it has only text keys");
        Ok(Response::new(v1::ListKubeconfigsResponse { json }))
    }
}
