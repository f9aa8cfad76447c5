//! Requests for orders.
use std::time::Duration;

use hyper::{Method, StatusCode};

use super::events::Messages;
use super::{Client, ClientError, OrderReports, check, to_json};
use crate::paths::{self, percent_encode};
use crate::{
    Order, OrderChange, OrderExplanation, OrderList, OrderQuery, OrderQuote, OrderRequest,
    SafeguardedOrderRequest, Safeguards,
};

impl Client {
    /// `POST /api/v1/dwcp/orders`: once this returns, the cluster has recorded the order. The source scans the data
    /// first, so the client's timeout must allow for that. If the idempotency key was used before at this node, nothing
    /// is created and the existing order is returned.
    ///
    /// # Errors
    /// Any [`ClientError`]; after a timeout, a lost connection or [`crate::Problem::IN_DOUBT`], the order may
    /// exist or still be created. Repeat the call with the same key.
    pub async fn create_order(
        &self,
        request: &OrderRequest,
        key: Option<&str>,
    ) -> Result<Order, ClientError> {
        self.create_safeguarded_order(&request.clone().with_safeguards(Safeguards::default()), key).await
    }

    /// As [`Client::create_order`], with safeguards.
    ///
    /// # Errors
    /// As [`Client::create_order`].
    pub async fn create_safeguarded_order(
        &self,
        request: &SafeguardedOrderRequest,
        key: Option<&str>,
    ) -> Result<Order, ClientError> {
        let reply = self.exchange_under(key, Method::POST, paths::ORDERS, Some(to_json(request)?)).await?;
        check(reply.parse_with(&[StatusCode::CREATED])?)
    }

    /// `POST /api/v1/dwcp/orders/quote`: takes as long as a submission, but creates no order.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn quote_order(&self, request: &OrderRequest) -> Result<OrderQuote, ClientError> {
        self.quote_safeguarded_order(&request.clone().with_safeguards(Safeguards::default())).await
    }

    /// As [`Client::quote_order`], with safeguards.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn quote_safeguarded_order(
        &self,
        request: &SafeguardedOrderRequest,
    ) -> Result<OrderQuote, ClientError> {
        let reply = self.exchange(Method::POST, paths::ORDER_QUOTE, Some(to_json(request)?)).await?;
        check(reply.parse_with(&[StatusCode::OK])?)
    }

    /// `GET …/{id}/explanation`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn explain_order(&self, id: u64) -> Result<OrderExplanation, ClientError> {
        self.document(&format!("{}/explanation", paths::order(id))).await
    }

    /// `GET /api/v1/dwcp/orders`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn orders(&self, query: &OrderQuery) -> Result<OrderList, ClientError> {
        let pairs = [
            query.state.map(|state| format!("state={}", state.name())),
            query.member.as_ref().map(|member| format!("member={}", percent_encode(member))),
            query.local.map(|local| format!("local={local}")),
            query.limit.map(|limit| format!("limit={limit}")),
        ];
        let pairs: Vec<String> = pairs.into_iter().flatten().collect();
        let separator = if pairs.is_empty() { "" } else { "?" };
        self.document(&format!("{}{separator}{}", paths::ORDERS, pairs.join("&"))).await
    }

    /// `GET /api/v1/dwcp/orders/{id}`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn order(&self, id: u64) -> Result<Order, ClientError> {
        self.document(&paths::order(id)).await
    }

    /// `PATCH /api/v1/dwcp/orders/{id}`: changes, pauses, resumes or cancels an order.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn change_order(&self, id: u64, change: &OrderChange) -> Result<Order, ClientError> {
        let reply = self.exchange(Method::PATCH, &paths::order(id), Some(to_json(change)?)).await?;
        check(reply.parse_with(&[StatusCode::OK])?)
    }

    /// `DELETE /api/v1/dwcp/orders/{id}`: cancels an order.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn cancel_order(&self, id: u64) -> Result<Order, ClientError> {
        let reply = self.exchange(Method::DELETE, &paths::order(id), None).await?;
        check(reply.parse_with(&[StatusCode::OK])?)
    }

    /// `POST …/{id}/withdraw`: ends this node's part of an order. It needs no quorum.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn withdraw_order(&self, id: u64) -> Result<Order, ClientError> {
        let reply = self.exchange(Method::POST, &format!("{}/withdraw", paths::order(id)), None).await?;
        check(reply.parse_with(&[StatusCode::OK])?)
    }

    /// `POST …/{id}/retry`: submits a new order for the receivers at which this one has failed, and returns it. If the
    /// order is in force, or only a hook has failed, the same order runs again and is returned.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn retry_order(&self, id: u64) -> Result<Order, ClientError> {
        let reply = self.exchange(Method::POST, &format!("{}/retry", paths::order(id)), None).await?;
        check(reply.parse_with(&[StatusCode::CREATED])?)
    }

    /// `POST …/{id}/revert`: submits a new order that undoes the switch of this atomic one, and returns it.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn revert_order(&self, id: u64) -> Result<Order, ClientError> {
        let reply = self.exchange(Method::POST, &format!("{}/revert", paths::order(id)), None).await?;
        check(reply.parse_with(&[StatusCode::CREATED])?)
    }

    /// `GET …/{id}/events`: streams the order's state until it ends.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn follow_order(&self, id: u64) -> Result<OrderEvents, ClientError> {
        Ok(OrderEvents(Messages::new(self.open_events(&format!("{}/events", paths::order(id))).await?)))
    }

    /// Like [`Self::follow_order`], but polls if the daemon has no room for a stream, and reconnects for up to
    /// `return_timeout` if it restarts.
    #[must_use]
    pub fn order_reports(&self, id: u64, return_timeout: Duration) -> OrderReports {
        OrderReports::new(self, id, return_timeout)
    }
}

/// The stream of reports of one order. The last report has a final state.
#[derive(Debug)]
pub struct OrderEvents(Messages);

impl OrderEvents {
    /// The next report; `None` when the daemon closed the stream.
    ///
    /// # Errors
    /// Any [`ClientError`]; the stream is then of no further use.
    pub async fn next(&mut self) -> Result<Option<Order>, ClientError> {
        self.0.next_report().await
    }
}
