//! The tests that run on several backends, or compare them. They need private items, such as the
//! `Backend` trait.

#[cfg(target_os = "linux")]
mod close;
#[cfg(feature = "driver")]
mod differential;
mod owners;
#[cfg(feature = "network")]
mod passwords;
#[cfg(feature = "network")]
mod refusals;
