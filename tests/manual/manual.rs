//! Checks that the manual is true: its links, its outputs, and what its code does under failures.
//!
//! A page's tests are in the module of its name, and run the page's own code: see [`extracted!`].
//! `Cargo.toml` describes the features. `tests/folder_tree` and `tests/examples` run the examples.

/// Includes parts of a page, of an example, or of the doc comments of a file in `src`.
///
/// A part is `first_program`, `rs_blocks`, or the name of a function, a constant or a struct, as
/// `build.rs` explains. A named item comes without its imports, so the module that includes it can
/// supply stand-ins.
///
/// The error "couldn't read `.../extracted/SOURCE/PART.rs`" means that the source has no such part.
macro_rules! extracted {
    ($source:literal, $($part:ident),+) => {
        $(include!(concat!(env!("OUT_DIR"), "/extracted/", $source, "/", stringify!($part), ".rs"));)+
    };
}

// The name by which the examples in the library's package import sqlx.
#[cfg(feature = "guides")]
extern crate sqlx as sqlx_0_8;

mod pages;
#[cfg(feature = "guides")]
mod parcel;

// The checks that span several pages.
mod code_blocks;
mod guides;
mod links;
#[cfg(feature = "guides")]
mod tenants;
mod traps;

mod architecture;
#[cfg(feature = "guides")]
mod caching;
#[cfg(feature = "calendars")]
mod calendars;
#[cfg(feature = "guides")]
mod fair_queues;
#[cfg(feature = "guides")]
mod migrating;
#[cfg(feature = "guides")]
mod readme;
#[cfg(feature = "recipes")]
mod recipes;
#[cfg(feature = "guides")]
mod reentrancy;
#[cfg(feature = "recipes")]
mod scheduled_jobs;
#[cfg(feature = "guides")]
mod web_services;
#[cfg(feature = "guides")]
mod writing;
#[cfg(feature = "guides")]
mod writing_by_hand;
