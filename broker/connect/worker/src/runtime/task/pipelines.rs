//! A task's converters and transforms: the current ones, and those of the earlier configurations that its sink needs.

use std::sync::Arc;

use ottla_connect::config::Props;
use ottla_connect::error::{ConnectError, ErrorKind};
use ottla_connect::errors::Pipeline;

use super::{PipelineBuilder, Spec};

pub struct Pipelines<'a> {
    build: &'a PipelineBuilder,
    current: Pipeline,
    /// `None` if it cannot be built, as when a secret is gone. The sink checks whether the current one fits.
    earlier: Vec<(Arc<Props>, Option<Pipeline>)>,
}

impl<'a> Pipelines<'a> {
    pub fn new(spec: &'a Spec) -> Result<Pipelines<'a>, ConnectError> {
        Ok(Pipelines {
            build: &spec.pipeline,
            current: (spec.pipeline)(&spec.props)?,
            earlier: Vec::new(),
        })
    }

    /// `planned` is from [`ottla_connect::sink::SinkTask::planned_config`].
    pub fn get(&mut self, planned: Option<&Arc<Props>>) -> Result<&mut Pipeline, ConnectError> {
        self.earlier
            .retain(|(props, _)| Arc::strong_count(props) > 1);
        let Some(planned) = planned else {
            return Ok(&mut self.current);
        };
        let known = self
            .earlier
            .iter()
            .position(|(props, _)| Arc::ptr_eq(props, planned));
        if known.is_none() {
            let pipeline = match (self.build)(planned) {
                Ok(pipeline) => Some(pipeline),
                Err(error) if error.kind == ErrorKind::Retriable => return Err(error),
                Err(error) => {
                    tracing::warn!(
                        "an unfinished upload gets the current converters and transforms: {error}"
                    );
                    None
                }
            };
            self.earlier.push((planned.clone(), pipeline));
        }
        let index = known.unwrap_or(self.earlier.len() - 1);
        Ok(self.earlier[index].1.as_mut().unwrap_or(&mut self.current))
    }
}
