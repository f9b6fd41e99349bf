//! A rule without a stage, which writes each event's row at once.

use crate::engine::changelog::{Changelog, StoredSegment};
use crate::engine::header::Header;
use crate::engine::interface::{Commit, Context, Engine, Segments};
use crate::engine::output::Subject;
use crate::engine::{Event, Rule, StateError, Timing};
use crate::value::DataError;

#[derive(Debug)]
pub(super) struct Stateless;

impl Engine for Stateless {
    fn add(
        &mut self,
        event: Event,
        timing: Timing,
        context: &mut Context,
    ) -> Result<bool, DataError> {
        if timing == Timing::Replayed {
            context.emitter.output = None;
        }
        let subject = Subject {
            group: &[],
            window: None,
            time: event.time,
            origin: event.origin,
        };
        context.emitter.emit(event.values, subject).map(|_| true)
    }

    fn settle(&mut self, _: &mut Context) {}

    fn reset(&mut self, _: &Rule, _: bool) {}

    fn take_changes(&mut self, _: &mut Changelog) -> Option<Commit> {
        None
    }

    fn load(
        &mut self,
        _: &Header,
        _: i64,
        entries: &mut Segments,
        _: Vec<StoredSegment>,
        _: &mut Changelog,
    ) -> Result<(), StateError> {
        match entries.next() {
            Some(segment) => segment.and(Err(StateError::OtherRule)),
            None => Ok(()),
        }
    }

    fn bytes(&self) -> usize {
        0
    }

    fn keys(&self) -> usize {
        0
    }

    fn entries(&self) -> usize {
        0
    }

    fn operations(&self) -> u64 {
        0
    }
}
