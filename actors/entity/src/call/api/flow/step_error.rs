//! Why an attempt of a step has failed, and when the next one should begin.

use std::error::Error;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

/// The error of [`Flow::try_step`](super::Flow::try_step). `?` makes it from a text or from any error.
#[derive(Debug)]
pub struct StepError {
    pub(super) text: String,
    pub(super) delay: Option<Duration>,
}

impl StepError {
    /// An error after which the step is retried with the usual backoff.
    pub fn new(why: impl fmt::Display) -> Self {
        Self { text: why.to_string(), delay: None }
    }

    /// Begins the next attempt after this delay, as the header `Retry-After` may ask, in place of the backoff.
    pub fn retry_after(self, delay: Duration) -> Self {
        Self { delay: Some(delay), ..self }
    }

    /// Only the causes say why a request has failed. Some errors repeat theirs in their own text.
    fn with_causes(error: &dyn Error) -> Self {
        let mut text = error.to_string();
        for cause in std::iter::successors(error.source(), |cause| (*cause).source()).map(ToString::to_string)
        {
            if !text.contains(&cause) {
                text = format!("{text}: {cause}");
            }
        }
        Self { text, delay: None }
    }
}

/// It does not implement `Error` itself, because this conversion would then conflict with the standard library's.
impl<E: Into<Box<dyn Error + Send + Sync>>> From<E> for StepError {
    fn from(error: E) -> Self {
        Self::with_causes(&*error.into())
    }
}

/// For an effect, whose error is a text. A delay is dropped.
impl From<StepError> for String {
    fn from(error: StepError) -> Self {
        error.text
    }
}

/// The type of the error at a `?` in a step. The compiler prefers the method that takes it by value.
pub struct ErrorType<E>(PhantomData<E>);

impl<E> ErrorType<E> {
    /// That of this error.
    pub fn of(_: &E) -> Self {
        Self(PhantomData)
    }
}

/// For the errors that `?` takes by itself.
pub trait ConvertsByFrom<E> {
    /// Makes the error of the step.
    fn convert(self, error: E) -> StepError;
}

impl<E: Into<StepError>> ConvertsByFrom<E> for ErrorType<E> {
    fn convert(self, error: E) -> StepError {
        error.into()
    }
}

/// For the others, which are not `Send`.
pub trait ConvertsAnyError<E> {
    /// Makes the error of the step.
    fn convert(&self, error: E) -> StepError;
}

impl<E: Into<Box<dyn Error>>> ConvertsAnyError<E> for ErrorType<E> {
    fn convert(&self, error: E) -> StepError {
        StepError::with_causes(&*error.into())
    }
}

impl fmt::Display for StepError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
