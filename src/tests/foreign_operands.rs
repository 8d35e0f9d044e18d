//! Operators that other crates define for standard types, as `time` does with `Duration / SignedDuration`.
//!
//! An application can bring such a crate into this library's build, through a feature of a shared dependency.
//! An operand whose type is inferred, as in `duration / count.into()`, is then ambiguous. These definitions
//! make the unit tests fail to compile in the same way.

use std::cmp::Ordering;
use std::ops::{Add, Div, Mul, Sub};
use std::time::{Duration, Instant, SystemTime};

enum Foreign {}

macro_rules! define_operators {
    ($($left:ty),*) => {$(
        define_operators!(@arithmetic $left: Add add, Sub sub, Mul mul, Div div);

        impl PartialEq<Foreign> for $left {
            fn eq(&self, other: &Foreign) -> bool {
                match *other {}
            }
        }

        impl PartialOrd<Foreign> for $left {
            fn partial_cmp(&self, other: &Foreign) -> Option<Ordering> {
                match *other {}
            }
        }
    )*};
    (@arithmetic $left:ty: $($operator:ident $method:ident),*) => {$(
        impl $operator<Foreign> for $left {
            type Output = Self;

            fn $method(self, other: Foreign) -> Self {
                match other {}
            }
        }
    )*};
}

define_operators!(Duration, Instant, SystemTime);
define_operators!(u8, u16, u32, u64, u128, usize, i32, i64, f64);
