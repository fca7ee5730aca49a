//! Locking without regard to poisoning.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Extends a mutex whose data stays valid if a holder panics.
pub trait LockExt<T: ?Sized> {
    /// Blocks until the mutex is locked, even if it is poisoned.
    fn locked(&self) -> MutexGuard<'_, T>;
}

impl<T: ?Sized> LockExt<T> for Mutex<T> {
    #[inline]
    fn locked(&self) -> MutexGuard<'_, T> {
        self.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn poisoned_mutex_keeps_its_data() {
        let mutex = Mutex::new(0);
        let result = std::panic::catch_unwind(|| {
            let mut guard = mutex.locked();
            *guard = 1;
            panic!("poisons the mutex");
        });
        assert!(result.is_err() && mutex.is_poisoned());
        assert_eq!(*mutex.locked(), 1);
    }
}
