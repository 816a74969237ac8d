//! What the answers to a component's probes come to: a pure state machine over results and their times, kept by
//! whoever asks. It says what to ask next and what is known; what follows is planned from that fact.
//!
//! ```text
//!  process seen ──▶ coming up ──startup passes──▶ asked for liveness and readiness
//!                       │                             │            ▲
//!                       │ not within its patience     │ failures   │ one good answer
//!                       └────────────▶ hung ◀─────────┘ in a row ──┘
//! ```
//!
//! Where readiness asks for all that liveness does, its good answer is one to both.

use khactl_model::facts::ProbeFact;
use khactl_model::spec::{ProbeSpec, Probes};

/// Until the first good answer a process is asked so often, whatever the period: how soon a control plane serves
/// hangs on it. In milliseconds.
const EAGER_MS: u64 = 100;

/// The same of one that served before and does not now.
const RETURNS_MS: u64 = 1_000;

/// So much longer than its period a liveness probe waits for readiness to answer for it.
const PROOF_MS: u64 = 250;

/// A process that is up should serve after so long: until then, one that is not ready may be on its way.
const SERVES_MS: u64 = 5_000;

/// Which question.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeKind {
    /// Has it come up?
    Startup,
    /// Is it alive?
    Liveness,
    /// Does it serve?
    Readiness,
}

/// The probes of one process, from the moment at which it was first seen.
#[derive(Debug, Clone)]
pub struct Probing {
    probes: Probes,
    started_at_ms: u64,
    seen_at_ms: u64,
    up: bool,
    up_since_ms: u64,
    ready: bool,
    /// It was ready, or has run for so long that it should be.
    served: bool,
    /// It served when it was asked with other settings: these may be wrong.
    asked_anew: bool,
    failing: bool,
    detail: String,
    hung: Option<String>,
    hung_since_ms: u64,
    doubted: Option<String>,
    startup: Course,
    liveness: Course,
    readiness: Course,
}

/// One question's past.
#[derive(Debug, Clone, Copy, Default)]
struct Course {
    asked_ms: Option<u64>,
    in_flight: bool,
    passed: bool,
    successes: u16,
    failures: u16,
}

impl Probing {
    /// Of a process that was started then and is seen now, in milliseconds of CLOCK_BOOTTIME. One that has run for
    /// longer than it may take to come up is up: whoever asks was started anew, not the process.
    pub fn new(probes: Probes, started_at_ms: u64, now_ms: u64) -> Self {
        let up = probes
            .startup
            .as_ref()
            .is_none_or(|startup| now_ms >= started_at_ms.saturating_add(patience_ms(startup)));
        let mut probing = Self {
            probes,
            started_at_ms,
            seen_at_ms: now_ms,
            up: false,
            up_since_ms: 0,
            ready: false,
            served: up,
            asked_anew: false,
            failing: false,
            detail: "it has not been probed yet".to_owned(),
            hung: None,
            hung_since_ms: 0,
            doubted: None,
            startup: Course::default(),
            liveness: Course::default(),
            readiness: Course::default(),
        };
        if up {
            probing.come_up(now_ms);
        }
        probing
    }

    /// Whoever asked before has seen it serve: that it is asked with other settings is no reason to forget that, nor to
    /// end it on every host at once because a new question finds no answer.
    pub fn has_served(&mut self) {
        self.served = true;
        self.asked_anew = true;
        if !self.up {
            self.come_up(self.seen_at_ms);
        }
    }

    /// What to ask next and when; `None` while every question is on its way, or none is to be asked.
    pub fn next(&self) -> Option<(ProbeKind, u64)> {
        [
            ProbeKind::Startup,
            ProbeKind::Liveness,
            ProbeKind::Readiness,
        ]
        .into_iter()
        .filter_map(|kind| Some((kind, self.due_ms(kind)?)))
        .min_by_key(|(kind, due_ms)| (*due_ms, *kind))
    }

    /// How it is asked.
    pub fn spec(&self, kind: ProbeKind) -> Option<&ProbeSpec> {
        match kind {
            ProbeKind::Startup => self.probes.startup.as_ref(),
            ProbeKind::Liveness => self.probes.liveness.as_ref(),
            ProbeKind::Readiness => self.probes.readiness.as_ref(),
        }
    }

    /// Notes that a question is on its way.
    pub fn asked(&mut self, kind: ProbeKind, now_ms: u64) {
        let course = self.course_mut(kind);
        course.asked_ms = Some(now_ms);
        course.in_flight = true;
    }

    /// Notes its answer; an error says what was wrong with it, for people.
    pub fn answered(&mut self, kind: ProbeKind, now_ms: u64, answer: Result<(), String>) {
        let course = self.course_mut(kind);
        course.in_flight = false;
        if answer.is_ok() {
            course.passed = true;
            course.successes = course.successes.saturating_add(1);
            course.failures = 0;
        } else {
            course.successes = 0;
            course.failures = course.failures.saturating_add(1);
        }
        let course = *course;
        let Some(spec) = self.spec(kind).cloned() else {
            return;
        };
        match (kind, answer) {
            (ProbeKind::Startup, Ok(())) => self.come_up(now_ms),
            (ProbeKind::Startup, Err(why)) => {
                let waited_ms = now_ms.saturating_sub(self.seen_at_ms);
                if waited_ms >= patience_ms(&spec) {
                    let why = format!("it did not start within {waited_ms} ms: {why}");
                    self.hangs(now_ms, why);
                }
                self.detail = why;
            }
            (ProbeKind::Liveness, Ok(())) => {
                self.hung = None;
                self.doubted = None;
            }
            (ProbeKind::Liveness, Err(why)) => {
                if course.failures >= spec.failure_threshold {
                    if course.passed || self.believes_liveness() {
                        let times = course.failures;
                        let why =
                            format!("it failed its liveness probe {times} times in a row: {why}");
                        self.hangs(now_ms, why);
                    } else {
                        self.doubted = Some(why);
                    }
                }
            }
            (ProbeKind::Readiness, Ok(())) => {
                if self.probes.readiness_proves_life() {
                    self.lives(course.asked_ms);
                }
                if course.successes >= spec.success_threshold {
                    self.ready = true;
                    self.served = true;
                    self.failing = false;
                    self.detail.clear();
                }
            }
            (ProbeKind::Readiness, Err(why)) => {
                self.served |= now_ms.saturating_sub(self.up_since_ms) >= SERVES_MS;
                let fails = course.failures >= spec.failure_threshold;
                self.failing |= fails && self.served;
                if !self.ready || fails {
                    self.ready = false;
                    self.detail = why;
                }
            }
        }
    }

    /// What is known now.
    pub fn fact(&self) -> ProbeFact {
        ProbeFact {
            ready: self.ready,
            detail: self.detail.clone(),
            hung: self.hung.clone(),
            hung_since_ms: self.hung_since_ms,
            failing: self.failing,
            doubted: self.doubted.clone(),
        }
    }

    /// Readiness has passed, which was asked then, and asks for all that liveness does: that one rests for as long as it would after an
    /// answer of its own.
    fn lives(&mut self, asked_ms: Option<u64>) {
        self.hung = None;
        self.doubted = None;
        self.liveness.passed = true;
        self.liveness.failures = 0;
        if let (Some(known_ms), Some(asked_ms)) = (self.liveness.asked_ms, asked_ms) {
            self.liveness.asked_ms = Some(known_ms.max(asked_ms + PROOF_MS));
        }
    }

    /// Whether a liveness probe that has never passed is acted on. A wrong one fails on every host at once: it must end neither
    /// what serves, nor what served in spite of it and lacks its etcd now, nor what is still coming up. One that asks what
    /// startup asks is right, since that has passed.
    fn believes_liveness(&self) -> bool {
        let started = self.probes.startup.as_ref().map(|probe| &probe.action);
        let lives = self.probes.liveness.as_ref().map(|probe| &probe.action);
        started == lives && !self.ready && !self.asked_anew && self.doubted.is_none()
    }

    fn hangs(&mut self, now_ms: u64, why: String) {
        if self.hung.replace(why).is_none() {
            self.hung_since_ms = now_ms;
        }
    }

    fn come_up(&mut self, now_ms: u64) {
        self.up = true;
        self.up_since_ms = now_ms;
        self.hung = None;
        if self.probes.readiness.is_none() {
            self.ready = true;
            self.detail.clear();
        }
    }

    fn due_ms(&self, kind: ProbeKind) -> Option<u64> {
        let spec = self.spec(kind)?;
        let course = self.course(kind);
        if course.in_flight || self.up == (kind == ProbeKind::Startup) {
            return None;
        }
        Some(match course.asked_ms {
            None => self.started_at_ms + u64::from(spec.initial_delay_ms),
            Some(asked_ms) => {
                asked_ms + u64::from(spec.period_ms).min(self.pause_max_ms(kind, asked_ms))
            }
        })
    }

    /// How long the next question may wait whatever the period is, after one at `asked_ms`: who waits for a process to serve
    /// waits for its good answer.
    fn pause_max_ms(&self, kind: ProbeKind, asked_ms: u64) -> u64 {
        let passed = self.course(kind).passed;
        match kind {
            ProbeKind::Startup if !passed => EAGER_MS,
            // The process serves, and only the question is new to it.
            ProbeKind::Readiness if !passed && self.asked_anew => u64::MAX,
            // A probe that cannot pass is not asked for ever as if it were about to.
            ProbeKind::Readiness if !passed && asked_ms < self.up_since_ms + SERVES_MS => EAGER_MS,
            ProbeKind::Readiness if !self.ready => RETURNS_MS,
            _ => u64::MAX,
        }
    }

    fn course(&self, kind: ProbeKind) -> &Course {
        match kind {
            ProbeKind::Startup => &self.startup,
            ProbeKind::Liveness => &self.liveness,
            ProbeKind::Readiness => &self.readiness,
        }
    }

    fn course_mut(&mut self, kind: ProbeKind) -> &mut Course {
        match kind {
            ProbeKind::Startup => &mut self.startup,
            ProbeKind::Liveness => &mut self.liveness,
            ProbeKind::Readiness => &mut self.readiness,
        }
    }
}

/// How long a process may take to come up: as Kubernetes counts it, although it is asked more often.
fn patience_ms(startup: &ProbeSpec) -> u64 {
    u64::from(startup.initial_delay_ms) + startup.patience_ms()
}

#[cfg(test)]
mod tests;
