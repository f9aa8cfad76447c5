//! Requests for data sets and pools.
use hyper::{Method, StatusCode};

use super::{Client, ClientError, check, to_json};
use crate::paths::{self, percent_encode};
use crate::{
    Dataset, DatasetChange, DatasetFetch, DatasetList, DatasetRemoval, DatasetVerification,
    DatasetVerifyRequest, Document, ExtendedDatasetFetch, ExtendedStoreRequest, Order, PoolList, PoolRescan,
    Rebalance, RebalanceRequest, StoreRequest,
};

impl Client {
    /// `POST /api/v1/dwcp/datasets`: once this returns, the first copies are in transfer. The node scans the data first,
    /// so the client's timeout must allow for that.
    ///
    /// # Errors
    /// Any [`ClientError`]; after a timeout, a lost connection or status 503 the data set may exist.
    pub async fn store(&self, request: &StoreRequest) -> Result<Dataset, ClientError> {
        self.store_with_options(&request.clone().into()).await
    }

    /// As [`Client::store`], with options.
    ///
    /// # Errors
    /// As [`Client::store`].
    pub async fn store_with_options(&self, request: &ExtendedStoreRequest) -> Result<Dataset, ClientError> {
        self.post_json(paths::DATASETS, request, StatusCode::CREATED).await
    }

    /// `GET /api/v1/dwcp/datasets`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn datasets(&self) -> Result<DatasetList, ClientError> {
        self.document(paths::DATASETS).await
    }

    /// `GET /api/v1/dwcp/datasets/{name}`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn dataset(&self, name: &str) -> Result<Dataset, ClientError> {
        self.document(&named(paths::DATASET_PATTERN, name)).await
    }

    /// `POST /api/v1/dwcp/datasets/{name}/fetch`: submits an order that fetches the data set to this node.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn fetch_dataset(&self, name: &str, request: &DatasetFetch) -> Result<Order, ClientError> {
        self.fetch_dataset_with_options(name, &request.clone().into()).await
    }

    /// As [`Client::fetch_dataset`], with options.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn fetch_dataset_with_options(
        &self,
        name: &str,
        request: &ExtendedDatasetFetch,
    ) -> Result<Order, ClientError> {
        self.post_json(&named(paths::DATASET_FETCH_PATTERN, name), request, StatusCode::CREATED).await
    }

    /// `POST /api/v1/dwcp/datasets/{name}/change`: changes the rule. The holders then add, move or delete copies.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn change_dataset(&self, name: &str, change: &DatasetChange) -> Result<Dataset, ClientError> {
        self.post_json(&named(paths::DATASET_CHANGE_PATTERN, name), change, StatusCode::OK).await
    }

    /// `POST /api/v1/dwcp/datasets/{name}/remove`: returns the data set as it was. Its holders then delete their copies.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn remove_dataset(&self, name: &str, request: &DatasetRemoval) -> Result<Dataset, ClientError> {
        self.post_json(&named(paths::DATASET_REMOVE_PATTERN, name), request, StatusCode::OK).await
    }

    /// `POST /api/v1/dwcp/datasets/{name}/verify`: has every holder read its whole copy. It returns after a few
    /// seconds; while a copy is `running`, repeat the request with the response's ID.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn verify_dataset(
        &self,
        name: &str,
        request: &DatasetVerifyRequest,
    ) -> Result<DatasetVerification, ClientError> {
        let path = named(paths::DATASET_VERIFY_PATTERN, name);
        if request.id.is_some() {
            return self.read(Method::POST, &path, Some(to_json(request)?)).await;
        }
        self.post_json(&path, request, StatusCode::OK).await
    }

    /// `GET /api/v1/dwcp/pools`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn pools(&self) -> Result<PoolList, ClientError> {
        self.document(paths::POOLS).await
    }

    /// `POST /api/v1/dwcp/pools/rescan`: lists the data sets that pools hold but the cluster does not know.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn rescan_pools(&self) -> Result<PoolRescan, ClientError> {
        check(self.exchange(Method::POST, paths::POOLS_RESCAN, None).await?.parse_with(&[StatusCode::OK])?)
    }

    /// `PUT /api/v1/dwcp/pools/{name}/evacuation`: starts to move all copies off a member.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn evacuate(&self, member: &str) -> Result<PoolList, ClientError> {
        let path = named(paths::EVACUATION_PATTERN, member);
        check(self.exchange(Method::PUT, &path, None).await?.parse_with(&[StatusCode::OK])?)
    }

    /// `DELETE /api/v1/dwcp/pools/{name}/evacuation`: lets the member's pool keep and take copies again.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn cancel_evacuation(&self, member: &str) -> Result<PoolList, ClientError> {
        let path = named(paths::EVACUATION_PATTERN, member);
        check(self.exchange(Method::DELETE, &path, None).await?.parse_with(&[StatusCode::OK])?)
    }

    /// `POST /api/v1/dwcp/rebalance`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn rebalance(&self, request: &RebalanceRequest) -> Result<Rebalance, ClientError> {
        self.post_json(paths::REBALANCE, request, StatusCode::OK).await
    }

    pub(super) async fn post_json<T: Document>(
        &self,
        path: &str,
        body: &impl serde::Serialize,
        expected: StatusCode,
    ) -> Result<T, ClientError> {
        check(self.exchange(Method::POST, path, Some(to_json(body)?)).await?.parse_with(&[expected])?)
    }
}

fn named(pattern: &str, name: &str) -> String {
    pattern.replace("{name}", &percent_encode(name))
}
