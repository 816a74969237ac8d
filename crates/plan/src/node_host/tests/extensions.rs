//! Drop-ins, and the switch for the rebuild of containerd's state.

use super::*;

/// How containerd behaves with the drop-ins whose names it is given.
type Behavior = fn(&str) -> Outcome;

enum Outcome {
    Works,
    Exits(&'static str),
    LacksFiles,
}

impl Host {
    /// Each letter is a file, and later ones are newer.
    fn with_drop_ins(names: &str) -> Self {
        let mut host = Self::healthy();
        let file = |(name, modified_s): (char, i64)| DropIn {
            path: name.to_string(),
            digest: name.to_string(),
            modified_s,
            ..DropIn::default()
        };
        host.facts.extensions.drop_ins = names.chars().zip(0..).map(file).collect();
        host
    }

    /// Runs for a minute, or until a rebuild. Returns the applied files, or `None` after a rebuild.
    fn settle(&mut self, behavior: Behavior) -> Option<String> {
        let mut applied = String::new();
        for _ in 0..60 {
            applied.clear();
            for file in &mut self.facts.extensions.drop_ins {
                file.applied = self.history.admits_drop_in(&file.digest);
                applied.push_str(if file.applied { &file.path } else { "" });
            }
            self.facts.containerd.digest = Some(applied.clone());
            let effects = self.after(1_000).effects;
            if effects.contains(&RESET[0]) {
                return None;
            }
            if effects.contains(&Effect::Start(Daemon::Containerd)) {
                let outcome = behavior(&applied);
                self.facts.store.lacks_files = matches!(outcome, Outcome::LacksFiles);
                let exits = self.facts.containerd.quick_exits() + 1;
                self.facts.containerd = match outcome {
                    Outcome::Exits(output) => exited(&applied, self.now_ms, exits, output),
                    _ => running(&applied, self.now_ms),
                };
            }
        }
        Some(applied)
    }

    fn subjects(&mut self) -> Vec<String> {
        let problems = self.after(0).problems.into_iter();
        problems.map(|problem| problem.subject).collect()
    }
}

fn if_b(applied: &str, outcome: Outcome) -> Outcome {
    if applied.contains('b') {
        outcome
    } else {
        Outcome::Works
    }
}

#[test]
fn only_the_broken_drop_in_is_left_out_and_it_causes_no_rebuild() {
    let behaviors: [Behavior; 3] = [
        |applied| if_b(applied, Outcome::Exits("invalid plugin config")),
        |applied| if_b(applied, Outcome::Exits(BOLT_PANIC)),
        |applied| if_b(applied, Outcome::LacksFiles),
    ];
    for behavior in behaviors {
        for names in ["b", "abc", "bac", "acb"] {
            let mut host = Host::with_drop_ins(names);
            assert_eq!(host.settle(behavior), Some(names.replace('b', "")));
            assert_eq!(host.subjects(), ["b"]);
            assert!(host.after(0).settled);
            host.desired.switch = true;
            assert!(!host.after(0).settled, "a rollout stops here");

            for file in &mut host.facts.extensions.drop_ins {
                file.digest.push('2');
            }
            assert_eq!(host.settle(|_| Outcome::Works).unwrap(), names);
            assert!(host.subjects().is_empty());
        }
    }
}

#[test]
fn drop_ins_return_after_a_failure_with_another_cause() {
    let mut host = Host::with_drop_ins("ab");
    assert_eq!(host.settle(|_| Outcome::Exits("")).unwrap(), "");
    assert_eq!(host.codes_after(0), [codes::NODE_HOST_PROCESS_DOWN]);
    assert_eq!(host.settle(|_| Outcome::Works).unwrap(), "ab");
    assert!(host.subjects().is_empty());

    host.facts.store.lacks_files = true;
    assert_eq!(host.settle(|_| Outcome::LacksFiles), None);
    host.facts.containerd = exited("", 0, 0, "");
    assert_eq!(host.settle(|_| Outcome::Works).unwrap(), "ab");
}

#[test]
fn signals_to_a_working_containerd_reject_no_drop_in() {
    let mut host = Host::with_drop_ins("a");
    host.settle(|_| Outcome::Works);
    for count in 1..9 {
        host.facts.containerd = exited("a", host.now_ms, count, "");
        host.after(100);
    }
    assert!(host.history.admits_drop_in("a"));
}

#[test]
fn a_missing_runtime_is_named_and_stops_a_rollout() {
    let mut host = Host::healthy();
    host.facts.extensions.lacking = vec!["SELinux".to_owned()];
    assert_eq!(host.codes_after(0), [codes::NODE_HOST_RUNTIME_UNAVAILABLE]);
    assert!(host.after(0).settled);
    host.desired.switch = true;
    assert!(!host.after(0).settled);
}

#[test]
fn without_automatic_repair_only_a_request_rebuilds_containerd() {
    let damages: [fn(&mut Facts); 3] = [
        |facts| facts.store.lacks_files = true,
        |facts| {
            facts.store.has_database = false;
            facts.containerd = exited("old", 0, 0, "");
        },
        |facts| {
            facts.store.has_database = false;
            facts.containerd.digest = Some("a new drop-in".to_owned());
        },
    ];
    for damage in damages {
        let mut host = Host::healthy();
        host.desired.automatic_repair = false;
        damage(&mut host.facts);
        for _ in 0..9 {
            assert_eq!(host.after(5_000).effects, []);
        }
        let problem = host.after(0).problems.remove(0);
        assert_eq!(problem.code, codes::NODE_HOST_STATE_DAMAGED);
        assert!(problem.advice.contains(REBUILD_REQUEST));
        host.facts.store.rebuild_requested = true;
        assert_eq!(host.after(0).effects, RESET);
    }
}
