//! Calls an engine's client, and turns its panics into errors.

use std::sync::Arc;

use framegate_broker::contain;
use framegate_engine::{EngineError, Record, RecordPosition, TopicEngine, TopicReader};

const WHAT: &str = "topic engine client";

fn panicked() -> EngineError {
    EngineError::Unavailable("the client failed".to_owned())
}

/// An engine's client. It is empty only while it is dropped.
#[derive(Clone)]
pub(crate) struct Client(Option<Arc<dyn TopicEngine>>);

impl Client {
    pub(crate) fn new(engine: Arc<dyn TopicEngine>) -> Self {
        Self(Some(engine))
    }

    pub(crate) fn call<T>(
        &self,
        call: impl FnOnce(&dyn TopicEngine) -> Result<T, EngineError>,
    ) -> Result<T, EngineError> {
        self.0.as_deref().and_then(|engine| contain(WHAT, || call(engine))).ok_or_else(panicked)?
    }

    pub(crate) fn send(&self, topic: &str, record: Record, done: impl FnOnce(SendResult) + Send + 'static) {
        let mut pending = PendingSend(Some(done));
        if let Some(engine) = &self.0 {
            contain(WHAT, || engine.send(topic, record, Box::new(move |result| pending.answer(result))));
        }
    }

    pub(crate) fn reader(&self, group: Option<&str>) -> Result<ClientReader, EngineError> {
        self.call(|engine| engine.reader(group)).map(|reader| ClientReader(Some(reader)))
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        contain(WHAT, || drop(self.0.take()));
    }
}

type SendResult = Result<RecordPosition, EngineError>;

/// Fails a send whose callback is dropped, as a panic on any of the client's threads does.
struct PendingSend<F: FnOnce(SendResult)>(Option<F>);

impl<F: FnOnce(SendResult)> PendingSend<F> {
    fn answer(&mut self, result: SendResult) {
        if let Some(done) = self.0.take() {
            done(result);
        }
    }
}

impl<F: FnOnce(SendResult)> Drop for PendingSend<F> {
    fn drop(&mut self) {
        if self.0.is_some() {
            self.answer(Err(panicked()));
        }
    }
}

/// A client's reader. A panic closes it, because it may have passed records that it did not return.
pub(crate) struct ClientReader(Option<Box<dyn TopicReader>>);

impl ClientReader {
    pub(crate) fn call<T>(&mut self, call: impl FnOnce(&mut dyn TopicReader) -> T) -> Result<T, EngineError> {
        let result = self.0.as_mut().and_then(|reader| contain(WHAT, || call(reader.as_mut())));
        result.ok_or_else(|| {
            self.close();
            panicked()
        })
    }

    pub(crate) fn try_call(
        &mut self,
        call: impl FnOnce(&mut dyn TopicReader) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        self.call(call)?
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.is_none()
    }

    fn close(&mut self) {
        contain(WHAT, || drop(self.0.take()));
    }
}

impl Drop for ClientReader {
    fn drop(&mut self) {
        self.close();
    }
}
