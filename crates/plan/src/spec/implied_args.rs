//! What the spec's other fields add to a Kubernetes component's `extraArgs`.
//!
//! The additions are placed like the operator's own flags. A component's command line therefore
//! stays the same when a value moves from `extraArgs` to the field that implies it.

use khactl_model::component::ComponentName::{self, KubeApiserver, KubeControllerManager};
use khactl_model::spec::{
    ClusterSpec, ExtraArgs, RECOMMENDED_API_SERVER_FLAGS, RECOMMENDED_CONTROLLER_FLAGS,
};

const ENABLED_PLUGINS: &str = "enable-admission-plugins";
const DISABLED_PLUGINS: &str = "disable-admission-plugins";
const NODE_RESTRICTION: &str = "NodeRestriction";
const CONTROLLERS: &str = "controllers";
/// Both names of the controller that deletes expired worker tokens. `*` does not include it.
const TOKEN_CLEANER: [&str; 2] = ["tokencleaner", "token-cleaner-controller"];

/// The component's `extraArgs`, with what the spec implies.
pub(crate) fn of(spec: &ClusterSpec, component: ComponentName) -> ExtraArgs {
    let is_recommended = spec.control_plane.recommended_flags == Some(true);
    let mut arguments = match component {
        KubeApiserver => spec.api_server_args(),
        _ => (spec.control_plane.extra_args(component).cloned()).unwrap_or_default(),
    };
    if component == KubeApiserver && spec.security.node_restriction == Some(true) {
        keep_node_restriction(&mut arguments);
    }
    match component {
        KubeApiserver if is_recommended => add(&mut arguments, &RECOMMENDED_API_SERVER_FLAGS),
        KubeControllerManager if is_recommended => {
            add(&mut arguments, &RECOMMENDED_CONTROLLER_FLAGS);
            keep_in_list(&mut arguments, CONTROLLERS, &TOKEN_CLEANER);
        }
        _ => {}
    }
    arguments
}

fn add(arguments: &mut ExtraArgs, flags: &[(&str, &str)]) {
    for (name, value) in flags {
        if !arguments.contains_key(*name) {
            arguments.set(name, vec![(*value).to_owned()]);
        }
    }
}

fn keep_node_restriction(arguments: &mut ExtraArgs) {
    if mentions(arguments, DISABLED_PLUGINS, &[NODE_RESTRICTION]) {
        // The API server does not start if a plug-in is in both lists.
        add(arguments, &[(ENABLED_PLUGINS, "")]);
    } else {
        keep_in_list(arguments, ENABLED_PLUGINS, &[NODE_RESTRICTION]);
    }
}

/// Appends the first of `names` to a list that replaces khactl's, unless it mentions one of them.
fn keep_in_list(arguments: &mut ExtraArgs, flag: &str, names: &[&str]) {
    if let Some(list) = arguments.get(flag)
        && !mentions(arguments, flag, names)
    {
        let items: Vec<_> = list.split_terminator(',').chain([names[0]]).collect();
        let list = items.join(",");
        arguments.set(flag, vec![list]);
    }
}

/// Whether a list has one of the names, also with the `-` that turns a controller off.
fn mentions(arguments: &ExtraArgs, flag: &str, names: &[&str]) -> bool {
    let mut items = arguments.get(flag).into_iter().flat_map(|it| it.split(','));
    items.any(|item| names.contains(&item.trim_start_matches('-')))
}
