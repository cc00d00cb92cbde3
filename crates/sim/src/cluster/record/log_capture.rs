//! Passes the nodes' log messages to the journal, and checks the property `no-false-alarm`: an
//! ERROR tells an operator to act, so a node logs none without an injected reason.

use crate::cluster::record::event::{Event, LOGGED};
use crate::cluster::record::journal::Journal;
use crate::environment::lifeline::node_of;
use meridian_runtime as rt;
use std::fmt::{Debug, Write as _};
use std::sync::{Arc, LazyLock};
use tracing::field::Field;
use tracing::subscriber::{DefaultGuard, NoSubscriber};
use tracing::{Dispatch, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, SubscriberExt};

struct Capture(Arc<Journal>);

/// Captures this thread's messages from INFO up, and those that `more` selects, until the guard is
/// dropped.
pub fn capture(journal: Arc<Journal>, more: Option<Targets>) -> DefaultGuard {
    // While a process has only one dispatcher, `tracing` lets the first thread that reaches a message decide whether any
    // thread wants it. A thread that captures nothing would then silence the message here.
    static SECOND: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(NoSubscriber::new()));
    LazyLock::force(&SECOND);
    let targets = Targets::new().with_target("meridian", Level::INFO);
    let targets = targets.with_targets(more.unwrap_or_default());
    let subscriber = tracing_subscriber::registry().with(targets).with(Capture(journal));
    tracing::subscriber::set_default(subscriber)
}

impl<S: Subscriber> Layer<S> for Capture {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let mut message = String::new();
        let mut fields = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            // Writing to a String cannot fail.
            let _ = match field.name() {
                "message" => write!(message, "{value:?}"),
                name => write!(fields, " {name}={value:?}"),
            };
        });
        let journal = &self.0;
        let process = rt::current_process();
        let level = *event.metadata().level();
        let line = format!("node {} {level} {message}{fields}", node_of(process));
        let mut states = LOGGED.iter().filter(|(part, _)| fields.contains(part)).map(|it| it.1);
        states.clone().for_each(|state| journal.count(state));
        let state = states.next();
        let is_expected = state == Some(Event::RivalGroupReported)
            && journal.has_occurred(Event::BothRegionsFailed)
            || state == Some(Event::DifferenceFound) && journal.has_occurred(Event::ReplicaDamaged);
        journal.log(&line, level <= Level::WARN);
        let is_ours = event.metadata().target().starts_with("meridian");
        if level != Level::ERROR || !is_ours {
            return;
        }
        // A supervisor catches the panic of its task. No injected fault excuses a failed assertion.
        if event.metadata().fields().field("panic").is_some() {
            journal.violation("no-panic", line);
        } else if !is_expected && !journal.is_failure_allowed(process) {
            journal.violation("no-false-alarm", line);
        }
    }
}
