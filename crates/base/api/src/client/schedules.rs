//! The routes of schedules. [`Client::set_entry`] adds and removes one.
use hyper::{Method, StatusCode};

use super::{Client, ClientError};
use crate::{Schedule, ScheduleList, paths};

impl Client {
    /// `GET /api/v1/dwcp/schedules`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn schedules(&self) -> Result<ScheduleList, ClientError> {
        self.document(paths::SCHEDULES).await
    }

    /// `GET /api/v1/dwcp/schedules/{name}`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn schedule(&self, name: &str) -> Result<Schedule, ClientError> {
        self.document(&super::node::named(paths::SCHEDULE_PATTERN, name)).await
    }

    /// `POST` to [`paths::SCHEDULE_RUN_PATTERN`], [`paths::SCHEDULE_PAUSE_PATTERN`] or [`paths::SCHEDULE_RESUME_PATTERN`].
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn command_schedule(&self, pattern: &str, name: &str) -> Result<Schedule, ClientError> {
        self.change(Method::POST, &super::node::named(pattern, name), None, StatusCode::OK).await
    }
}
