//! containerd's proxy variables. The kubelet gets none, because it calls only the cluster.

use khactl_model::nodes::Desired;

/// Those of `spec.nodes.proxy`, or else the ones that `inherited` finds in either letter case.
pub(crate) fn variables(
    desired: &Desired,
    inherited: impl Fn(&str) -> Option<String>,
) -> Vec<(String, String)> {
    let names = ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"];
    let given = desired.pulls.as_ref().and_then(|pulls| pulls.proxy.clone());
    let values = if let Some(mut proxy) = given {
        let own = desired.address.map(|address| address.to_string());
        proxy.no_proxy.extend(own);
        [
            proxy.http.map(|url| url.0),
            proxy.https.map(|url| url.0),
            Some(proxy.no_proxy.join(",")),
        ]
    } else {
        names.map(|name| {
            let is_set = |value: &String| !value.is_empty();
            let lower = inherited(&name.to_ascii_lowercase()).filter(is_set);
            // An empty variable is passed on too, because dropping it would restart containerd after an upgrade of khanode.
            let upper = inherited(name);
            upper.clone().filter(is_set).or(lower).or(upper)
        })
    };
    let pairs = names.into_iter().zip(values);
    pairs
        .filter_map(|(name, value)| Some((name.to_owned(), value?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rendered(desired: &Desired) -> String {
        let inherited = |name: &str| match name {
            "HTTP_PROXY" => Some("upper".to_owned()),
            "HTTPS_PROXY" => Some(String::new()),
            "http_proxy" | "https_proxy" => Some("lower".to_owned()),
            _ => None,
        };
        let pairs = variables(desired, inherited).into_iter();
        let lines: Vec<String> = pairs
            .map(|pair| <[String; 2]>::from(pair).join("="))
            .collect();
        lines.join(" ")
    }

    #[test]
    fn the_environment_applies_in_either_case_unless_the_spec_has_a_proxy() {
        assert_eq!(
            rendered(&Desired::default()),
            "HTTP_PROXY=upper HTTPS_PROXY=lower"
        );
        let proxy = json!({"https": "http://p", "no_proxy": [".a"]});
        let desired = json!({"address": "10.0.0.5", "pulls": {"proxy": proxy}});
        assert_eq!(
            rendered(&serde_json::from_value(desired).unwrap()),
            "HTTPS_PROXY=http://p NO_PROXY=.a,10.0.0.5"
        );
    }
}
