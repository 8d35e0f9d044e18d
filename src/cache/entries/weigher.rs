//! The application's measure of a value, and the limit on their total.

use std::any::Any;

pub struct Weigher<T> {
    pub max_weight: u64,
    /// A `dyn Fn(&str, &T)` would make every cache require that what `T` borrows outlives its drop.
    function: Box<dyn Any + Send + Sync>,
    call: fn(&dyn Any, &str, &T) -> u32,
}

impl<T> Weigher<T> {
    pub fn new<F>(max_weight: u64, function: F) -> Self
    where
        F: Fn(&str, &T) -> u32 + Send + Sync + 'static,
    {
        Self {
            max_weight,
            function: Box::new(function),
            call: |function, key, value| {
                function.downcast_ref::<F>().expect("it was stored as an `F`")(key, value)
            },
        }
    }

    /// Returns `None` if the value is too heavy to cache. Runs the application's code, so no mutex
    /// may be locked.
    pub fn weigh(&self, key: &str, value: &T) -> Option<u32> {
        let weight = (self.call)(&*self.function, key, value);
        (u64::from(weight) <= self.max_weight).then_some(weight)
    }
}
