//! Concurrent operations on many keys.

use tokio::task::JoinSet;

use super::{Client, ClientError, Delete, Get, Put, Read, Written};

impl Client {
    /// Reads many keys concurrently and returns the results in input order. Each item is a key or a [`Get`].
    ///
    /// ```no_run
    /// # async fn example(client: kv::client::Client) {
    /// use kv::client::Get;
    ///
    /// for read in client.multi_get(["a", "b"]).await {
    ///     println!("{read:?}");
    /// }
    /// client.multi_get([Get::new("a").r(1), Get::new("b").bucket("carts").strict()]).await;
    /// # }
    /// ```
    pub async fn multi_get<G: Into<Get>>(&self, items: impl IntoIterator<Item = G>) -> Vec<Result<Read, ClientError>> {
        let gets: Vec<Get> = items.into_iter().map(G::into).collect();
        self.all(gets, |client, get| async move { get.on(&client).await }).await
    }

    /// Writes many keys concurrently and returns the results in input order. Each item is a `(key, value)` pair or a
    /// [`Put`]. The batch is not atomic: some writes can fail while others succeed.
    ///
    /// ```no_run
    /// # async fn example(client: kv::client::Client) {
    /// use kv::client::Put;
    ///
    /// client.multi_put([("a", "1"), ("b", "2")]).await;
    /// client.multi_put([Put::new("a", "1").w(1), Put::new("b", "2").bucket("carts").w(3)]).await;
    /// # }
    /// ```
    pub async fn multi_put<P: Into<Put>>(
        &self,
        items: impl IntoIterator<Item = P>,
    ) -> Vec<Result<Written, ClientError>> {
        let puts: Vec<Put> = items.into_iter().map(P::into).collect();
        self.all(puts, |client, put| async move { put.on(&client).await }).await
    }

    /// Deletes many keys, like [`Client::multi_put`]. Each item is a key or a [`Delete`].
    pub async fn multi_delete<D: Into<Delete>>(
        &self,
        items: impl IntoIterator<Item = D>,
    ) -> Vec<Result<Written, ClientError>> {
        let deletes: Vec<Delete> = items.into_iter().map(D::into).collect();
        self.all(deletes, |client, delete| async move { delete.on(&client).await }).await
    }

    /// Dropping the future aborts the operations that are still running.
    async fn all<I, T, F>(&self, items: Vec<I>, each: impl Fn(Client, I) -> F) -> Vec<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let mut results: Vec<Option<T>> = items.iter().map(|_| None).collect();
        let mut running = JoinSet::new();
        for (index, item) in items.into_iter().enumerate() {
            let operation = each(self.clone(), item);
            running.spawn(async move { (index, operation.await) });
        }
        while let Some(done) = running.join_next().await {
            match done {
                Ok((index, result)) => results[index] = Some(result),
                Err(error) => {
                    if let Ok(panic) = error.try_into_panic() {
                        std::panic::resume_unwind(panic);
                    }
                }
            }
        }
        results.into_iter().flatten().collect()
    }
}
