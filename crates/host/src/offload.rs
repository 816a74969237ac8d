//! Runs blocking system calls off the async threads.

/// Runs `work` on the blocking pool and returns its result. Panics propagate to the caller.
pub(crate) async fn offload<T, F>(work: F) -> T
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    match tokio::task::spawn_blocking(work).await {
        Ok(value) => value,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // Blocking work is only cancelled before it starts, at runtime shutdown, which also drops the caller.
            Err(_) => std::future::pending().await,
        },
    }
}
