//! The environment of the running code.
//!
//! It belongs to the thread, like tokio's runtime. So no function needs a parameter for it, and no
//! part of a broker can use another environment than the rest.

use std::cell::RefCell;
use std::sync::Arc;

use crate::environment::Environment;
use crate::os::OperatingSystem;

thread_local! {
    static ENTERED: RefCell<Option<Arc<dyn Environment>>> = const { RefCell::new(None) };
}

/// Calls `action` with the environment of the running code.
pub fn with_environment<T>(action: impl FnOnce(&dyn Environment) -> T) -> T {
    match ENTERED.with_borrow(Clone::clone) {
        Some(entered) => action(&*entered),
        None => action(&OperatingSystem),
    }
}

/// Runs `body` in another environment than the operating system.
pub fn enter<T>(environment: Arc<dyn Environment>, body: impl FnOnce() -> T) -> T {
    struct Restore(Option<Arc<dyn Environment>>);
    impl Drop for Restore {
        fn drop(&mut self) {
            ENTERED.set(self.0.take());
        }
    }
    let _restore = Restore(ENTERED.replace(Some(environment)));
    body()
}
