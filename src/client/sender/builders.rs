//! The macro that gives every request builder its `timeout` method and its `IntoFuture` implementation.

/// Gives a request type the method `timeout`, and sends the request when it is awaited.
macro_rules! request {
    ($name:ident -> $output:ty) => {
        impl $name<'_> {
            /// Sets how long to wait for the answer, up to one minute. The default is the timeout of the client.
            pub fn timeout(mut self, wait: std::time::Duration) -> Self {
                self.timeout = Some(wait);
                self
            }
        }

        impl<'a> std::future::IntoFuture for $name<'a> {
            type Output = $crate::error::Result<$output>;
            type IntoFuture = futures::future::BoxFuture<'a, Self::Output>;

            fn into_future(self) -> Self::IntoFuture {
                Box::pin(self.send())
            }
        }
    };
}
pub(in crate::client) use request;
