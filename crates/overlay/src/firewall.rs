//! The nftables table that masquerades Pods' outgoing traffic, admits VXLAN packets only from the cluster's hosts, and refuses
//! connections to Services that kube-proxy has not translated. It also holds the rules of
//! [`crate::external`].

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use khactl_model::nodes::overlay_range;
use khactl_netlink::channel::Channel;
use khactl_netlink::message::{DUMP, Message, find_text};

use crate::layout::{BRIDGE, VXLAN};
use crate::netlink::Netlink;
use crate::undo::Undo;
use crate::{Network, Options, external, tools};

pub(crate) const TABLE: &str = "khactl-pods";

// Each is followed by its `NFT_MSG_GET`.
const NFT_MSG_NEWTABLE: u16 = 0x0a00;
const NFT_MSG_NEWCHAIN: u16 = 0x0a03;
const NFT_MSG_NEWRULE: u16 = 0x0a06;
const NFPROTO_INET: u8 = 1;
/// Tables and chains have the table's name in the same attribute.
const NFTA_RULE_TABLE: u16 = 1;

/// What was installed last.
#[derive(Debug, Default)]
pub(crate) struct Firewall {
    text: String,
    rules: Vec<u8>,
}

impl Firewall {
    /// Replaces the table in one transaction, if it is outdated or was changed. Returns whether it was changed by something else.
    pub(crate) async fn ensure(
        &mut self,
        options: &Options,
        network: &Network,
    ) -> io::Result<bool> {
        let mut text = ruleset(network);
        if network.config.block_external {
            let options = options.clone();
            let host = tools::blocking(move || observe(&options)).await?;
            text += &external::ruleset(network, &host);
        }
        let wanted = text.clone() + &refusals(network);
        let changed = self.rules.is_empty() || tools::blocking(rules).await? != self.rules;
        if changed || wanted != self.text {
            if let Err(error) = tools::run("nft", "-f -", &wanted).await {
                // The network must also work on a kernel without nftables' reject module.
                tools::run("nft", "-f -", &text).await?;
                tracing::warn!(%error, "connections to Services will hang until kube-proxy has installed its rules");
            }
            self.rules = tools::blocking(rules).await?;
            self.text = wanted;
        }
        Ok(changed)
    }
}

fn observe(options: &Options) -> io::Result<external::Host> {
    let mut netlink = Netlink::open()?;
    Ok(external::Host {
        links: netlink.links()?,
        addresses: netlink.addresses()?,
        turned_on: Undo::load(options)?.unwrap_or_default().turned_on().clone(),
    })
}

/// The kernel's encoding of the table's rules, chains and flags, which is much cheaper to get than the output of `nft`. It identifies
/// the table's content, because there are no counters or named sets. It is empty if there is no rule.
fn rules() -> io::Result<Vec<u8>> {
    let (mut channel, mut content) = (Channel::netfilter()?, Vec::new());
    for kind in [NFT_MSG_NEWRULE, NFT_MSG_NEWCHAIN, NFT_MSG_NEWTABLE] {
        let mut request = Message::default();
        request.begin(kind + 1, DUMP, &[NFPROTO_INET, 0, 0, 0]);
        request.text(NFTA_RULE_TABLE, TABLE);
        channel.dump(&request, kind, |object| {
            // The header has the generation of the whole ruleset.
            let attributes = object.get(4..).unwrap_or_default();
            if find_text(attributes, NFTA_RULE_TABLE) == Some(TABLE) {
                content.extend_from_slice(attributes);
            }
        })?;
        if content.is_empty() {
            break;
        }
    }
    Ok(content)
}

pub(crate) fn keyword(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "ip" } else { "ip6" }
}

/// Refuses a connection that still has a Service's address after the NAT. Its retransmissions would never be translated, so it would
/// hang until its timeout. The rest of the range is left alone if the host routes it elsewhere, because it may overlap a real network.
fn refusals(network: &Network) -> String {
    // A host without Pods has no kube-proxy, and may reach Services through a node.
    let api = network
        .config
        .api_service
        .filter(|_| network.runs_pods)
        .map(|at| {
            format!(
                "oifname != \"lo\" {} daddr {} tcp dport {}",
                keyword(at.ip()),
                at.ip(),
                at.port()
            )
        });
    let ranges = network.service_cidrs.iter();
    let unrouted = ranges.map(|range| {
        format!(
            "oifname \"{VXLAN}\" {} daddr {range}",
            keyword(range.address())
        )
    });
    let rules: Vec<String> = api
        .into_iter()
        .chain(unrouted)
        .map(|packets| format!("    {packets} reject\n"))
        .collect();
    let chain = |hook: &str| {
        format!(
            "  chain services-{hook} {{\n    type filter hook {hook} priority 10;\n{}  }}\n",
            rules.concat()
        )
    };
    format!(
        "table inet {TABLE} {{\n{}{}}}\n",
        chain("output"),
        chain("forward")
    )
}

/// The addresses of the cluster's hosts in the IP family of this one, as the elements of a set.
pub(crate) fn hosts(network: &Network) -> String {
    let own = network.address;
    let peers = network.peers.iter().map(|peer| peer.address);
    let hosts: BTreeSet<IpAddr> = peers.chain([own]).collect();
    let hosts: Vec<String> = hosts
        .iter()
        .filter(|host| host.is_ipv4() == own.is_ipv4())
        .map(ToString::to_string)
        .collect();
    hosts.join(", ")
}

/// The forward chain keeps Pods from sending VXLAN packets, to which masquerading would give a peer's address.
fn ruleset(network: &Network) -> String {
    let (own, port) = (network.address, network.config.port());
    let (ip, hosts) = (keyword(own), hosts(network));
    let masquerade: Vec<String> = network.pod_cidrs.iter().map(|pods| {
        let (ip, overlay) = (keyword(pods.address()), overlay_range(*pods));
        let multicast = if pods.address().is_ipv4() { "224.0.0.0/4" } else { "ff00::/8" };
        format!("{ip} saddr {pods} {ip} daddr != {pods} {ip} daddr != {{ {overlay}, {multicast} }} masquerade fully-random")
    }).collect();
    let masquerade = masquerade.join("\n    ");
    format!(
        r#"table inet {TABLE}
delete table inet {TABLE}
table inet {TABLE} {{
  chain input {{
    type filter hook input priority -10;
    udp dport {port} iifname != {{ "{BRIDGE}", "{VXLAN}" }} {ip} daddr {own} {ip} saddr {{ {hosts} }} accept
    udp dport {port} drop
  }}
  chain forward {{
    type filter hook forward priority -10;
    udp dport {port} iifname {{ "{BRIDGE}", "{VXLAN}" }} {ip} daddr {{ {hosts} }} drop
  }}
  chain postrouting {{
    type nat hook postrouting priority 110;
    {masquerade}
  }}
}}
"#
    )
}
