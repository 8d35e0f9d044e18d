//! Caches with typed keys.

use client_support::caches::{Id, get_or, load_of};
use client_support::harness::Backend;
use lockwright::TupleKey;

use crate::Result;

pub async fn typed_and_untyped_handles_share_locks(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (typed, untyped) = (one.cache("c", 8).keyed::<Id>(), other.cache("c", 8));
    let id = Id(1, 23);
    assert_eq!(*typed.get(&id, load_of(1)).await?, 1);
    assert_eq!(*typed.get_with(&id, || load_of(2)).await?, 1);
    untyped.write("1-23").await?.unlock().await?;
    assert_eq!(typed.get_if_cached(&id), None);

    for (version, write) in [(3, typed.write(&id)), (4, typed.write_all([id, Id(2, 2)]))] {
        assert_eq!(get_or(&untyped, "1-23", version).await, version);
        write.await?.unlock().await?;
        assert_eq!(untyped.get_if_cached("1-23"), None);
    }
    Ok(())
}

pub async fn tuple_keys_are_invalidated_separately(backend: &Backend) -> Result {
    let [one, other] = backend.clients().await;
    let (reader, writer) = (
        one.cache("c", 8).keyed(),
        other.cache::<u32>("c", 8).keyed(),
    );
    let [first, second] = [("shop:eu", "plan"), ("shop", "eu:plan")].map(TupleKey);
    assert_eq!(*reader.get(&first, load_of(1)).await?, 1);
    assert_eq!(*reader.get(&second, load_of(2)).await?, 2);
    writer.invalidate_everywhere(&first).await?;
    assert_eq!(*reader.get(&first, load_of(3)).await?, 3);
    assert_eq!(*reader.get(&second, load_of(4)).await?, 2);
    other.rw_lock(r"c:shop:eu\:plan").write().await?.unlock().await?;
    assert_eq!(*reader.get(&second, load_of(5)).await?, 5);
    Ok(())
}
