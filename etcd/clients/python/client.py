"""Uses a group through the Python package etcd3. The argument is host:port."""

import sys

import etcd3

etcd = etcd3.client(*sys.argv[1].split(":"))

events, cancel = etcd.watch_prefix("/python/")
etcd.put("/python/a", "1")
etcd.put("/python/b", "2")
assert [value for value, _ in etcd.get_prefix("/python/", sort_order="descend")] == [b"2", b"1"]
assert etcd.replace("/python/a", "1", "3") and not etcd.replace("/python/a", "1", "4")

lease = etcd.lease(600)
etcd.put("/python/leased", "5", lease=lease)
assert lease.refresh()[0].TTL == 600 and list(lease.keys) == [b"/python/leased"]
lease.revoke()
assert etcd.get("/python/leased") == (None, None)
assert [next(events).value for _ in range(5)] == [b"1", b"2", b"3", b"5", b""]
cancel()

with etcd.lock("python") as lock:
    assert lock.is_acquired()

assert len(list(etcd.members)) == 3 and etcd.status().leader is not None
print("Python's etcd3 works")
