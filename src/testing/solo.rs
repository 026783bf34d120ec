//! An [`App`] and a [`Config`] for the unit test of a handler, on real threads and in real time.

use crate::app::App;
use crate::error::{Error, Reason, Result};
use crate::node::NodeOptions;
use crate::recipes::Config;
use serde::{Serialize, de::DeserializeOwned};

/// Starts a service that is alone in a temporary directory, and waits until it is ready. It opens
/// no port, reads no variable, and ends with the runtime of the test.
///
/// # Errors
///
/// If the temporary directory cannot be written.
///
/// # Cancel safety
///
/// May be dropped and called again.
pub async fn app() -> Result<App> {
    let detail = "cannot create a temporary directory: check TMPDIR".to_owned();
    let dir =
        tempfile::tempdir().map_err(|it| Error::new(Reason::BadOption { detail }).because(it))?;
    let mut options = NodeOptions::default();
    options.solo = true;
    options.data_dir = Some(dir.path().into());
    options.map_size = Some(super::driver::MAP_BYTES);
    let mut builder = App::from_options("test", options)?;
    builder.dir = Some(Box::new(dir));
    let app = builder.start().await?;
    app.ready().await?;
    Ok(app)
}

/// Returns a configuration for a unit test, which has `value` until the test [sets](Config::set)
/// another one.
///
/// # Errors
///
/// As for [`app`].
///
/// # Cancel safety
///
/// May be dropped and called again.
pub async fn config<T>(value: T) -> Result<Config<T>>
where
    T: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    app().await?.client().config_with("config", value).await
}
