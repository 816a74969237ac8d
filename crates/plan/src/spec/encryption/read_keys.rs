//! Adds the providers of a restored backup to an encryption configuration. They come last, so they only read, and they keep
//! their names, which are part of every stored value.

use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

use super::EncryptionConfig;

/// The configuration that behaves like an API server without one.
pub const NO_ENCRYPTION: &[u8] =
    br#"{"resources": [{"resources": ["secrets"], "providers": [{"identity": {}}]}]}"#;

/// Providers by resource, as `secrets.`, `deployments.apps` or `*.*`.
type Rules = BTreeMap<String, Vec<Value>>;

/// A configuration that writes like `live` and also reads what `restored` reads, and whether that is more than `live` reads.
///
/// # Errors
/// One of them is invalid, or the keys cannot be used together. The text is for operators, and quotes no secret.
pub fn with_read_keys(live: &[u8], restored: &[u8]) -> Result<(String, bool), String> {
    let live = rules(live).ok_or("the active encryption configuration is invalid")?;
    let restored = rules(restored).ok_or("the backup's encryption configuration is invalid")?;
    let resources: BTreeSet<&String> = live.keys().chain(restored.keys()).collect();
    // The API server rejects a resource that an earlier wildcard covers.
    let mut resources = Vec::from_iter(resources);
    resources.sort_by_key(|resource| resource.matches('*').count());
    let mut merged: Vec<(Vec<&str>, Vec<Value>)> = Vec::new();
    let mut added = false;
    for resource in resources {
        let mut providers = providers_for(&live, resource);
        for provider in providers_for(&restored, resource) {
            if let Some(missing) = missing_part(&providers, provider)? {
                providers.push(missing);
                added = true;
            }
        }
        let name = if resource == "*." {
            resource
        } else {
            resource.trim_end_matches('.')
        };
        // One rule where possible: a KMS provider's name may appear only once.
        match merged.last_mut() {
            Some((names, same)) if *same == providers && !name.contains('*') => names.push(name),
            _ => merged.push((vec![name], providers)),
        }
    }
    let rules = merged
        .into_iter()
        .map(|(names, providers)| json!({"resources": names, "providers": providers}));
    let file = json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "EncryptionConfiguration",
        "resources": rules.collect::<Vec<_>>(),
    });
    Ok((file.to_string(), added))
}

/// Whether a configuration concerns no other resource than Secrets.
pub fn is_for_secrets_alone(text: &[u8]) -> bool {
    rules(text).is_some_and(|rules| rules.keys().all(|resource| resource == "secrets."))
}

fn rules(text: &[u8]) -> Option<Rules> {
    EncryptionConfig::parse(text)?;
    let file: Value = serde_saphyr::from_slice(text).ok()?;
    let mut rules = Rules::new();
    for rule in file["resources"].as_array()? {
        for resource in rule["resources"].as_array()? {
            let resource = resource.as_str()?;
            let (name, group) = resource.split_once('.').unwrap_or((resource, ""));
            let providers = rules.entry(format!("{name}.{group}")).or_default();
            providers.extend(rule["providers"].as_array()?.iter().cloned());
        }
    }
    Some(rules)
}

fn providers_for(rules: &Rules, resource: &str) -> Vec<Value> {
    let group = resource.split_once('.').map_or("", |(_, group)| group);
    let found = [resource, &format!("*.{group}"), "*.*"]
        .into_iter()
        .find_map(|pattern| rules.get(pattern));
    found
        .cloned()
        .unwrap_or_else(|| vec![json!({"identity": {}})])
}

/// `provider` without the keys that `present` has; `None` if it adds nothing.
fn missing_part(present: &[Value], mut provider: Value) -> Result<Option<Value>, String> {
    let mut fields = provider.as_object_mut().into_iter().flatten();
    let Some((kind, settings)) = fields.find(|(_, settings)| !settings.is_null()) else {
        return Ok(None);
    };
    let mut same_kind = present.iter().filter_map(|other| other.get(kind));
    let adds = match settings.get_mut("keys").and_then(Value::as_array_mut) {
        None => !same_kind.any(|other| other["name"] == settings["name"]),
        Some(keys) => {
            let known: Vec<&Value> = same_kind
                .filter_map(|other| other["keys"].as_array())
                .flatten()
                .collect();
            keys.retain(|key| !known.contains(&key));
            // The other providers authenticate, so the API server can try both keys. AES-CBC would sometimes return garbage.
            let clash = keys
                .iter()
                .find(|key| known.iter().any(|other| other["name"] == key["name"]));
            if let Some(key) = clash.filter(|_| kind == "aescbc") {
                return Err(format!(
                    "the backup and the cluster have different aescbc keys under the same name, {}",
                    key["name"]
                ));
            }
            !keys.is_empty()
        }
    };
    Ok(adds.then_some(provider))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(kind: &str, name: &str, fill: char) -> Value {
        let secret = format!("{}A=", fill.to_string().repeat(42));
        json!({kind: {"keys": [{"name": name, "secret": secret}]}})
    }

    fn config(resource: &str, providers: &[&Value]) -> Vec<u8> {
        json!({"resources": [{"resources": [resource], "providers": providers}]})
            .to_string()
            .into()
    }

    fn merged(live: &[u8], restored: &[u8]) -> Value {
        let (text, added) = with_read_keys(live, restored).unwrap();
        assert!(added);
        let summary = |text| EncryptionConfig::parse(text).unwrap();
        assert_eq!(
            summary(text.as_bytes()),
            summary(live).also_reading(&summary(restored))
        );
        serde_json::from_str::<Value>(&text).unwrap()["resources"].clone()
    }

    #[test]
    fn the_live_key_keeps_writing_and_the_restored_one_keeps_its_name() {
        let (new, old) = (key("aescbc", "new", 'B'), key("aescbc", "old", 'C'));
        let identity = json!({"identity": {}});
        let (live, restored) = (config("secrets", &[&new]), config("secrets", &[&old]));
        assert_eq!(merged(&live, &restored)[0]["providers"], json!([new, old]));
        assert_eq!(
            merged(&live, NO_ENCRYPTION)[0]["providers"],
            json!([new, identity])
        );
        assert_eq!(
            merged(NO_ENCRYPTION, &restored)[0]["providers"],
            json!([identity, old])
        );
        assert_eq!(
            merged(&live, &config("*.*", &[&old])),
            json!([
                {"resources": ["secrets"], "providers": [new, old]},
                {"resources": ["*.*"], "providers": [identity, old]},
            ])
        );
        assert!(
            !with_read_keys(&config("secrets", &[&new, &old]), &restored)
                .unwrap()
                .1
        );
    }

    #[test]
    fn two_keys_of_one_name_are_refused_only_where_they_cannot_be_told_apart() {
        let pair = |kind| ['B', 'C'].map(|fill| config("secrets", &[&key(kind, "key1", fill)]));
        let [live, restored] = pair("aescbc");
        let why = with_read_keys(&live, &restored).unwrap_err();
        assert!(why.contains("key1") && !why.contains("CCC"), "{why}");
        let [live, restored] = pair("secretbox");
        assert_eq!(
            merged(&live, &restored)[0]["providers"]
                .as_array()
                .unwrap()
                .len(),
            2
        );
    }
}
