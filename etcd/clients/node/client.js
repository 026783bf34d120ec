// Uses a group through the Node package etcd3. The argument is host:port.
const assert = require('node:assert/strict');
const { once } = require('node:events');
const { Etcd3, EtcdLeaseInvalidError, EtcdLockFailedError } = require('etcd3');

async function main(etcd) {
  const watcher = await etcd.watch().prefix('/node/').create();
  const put = once(watcher, 'put');
  await etcd.put('/node/a').value('1');
  assert.equal((await put)[0].value.toString(), '1');
  await watcher.cancel();

  const increment = () =>
    etcd.stm({ retries: 100 }).transact(async (tx) => tx.put('/node/a').value((await tx.get('/node/a').number()) + 1));
  await Promise.all(Array.from({ length: 5 }, increment));

  const lease = etcd.lease(600);
  await lease.put('/node/leased').value('2');
  await lease.keepaliveOnce();
  assert.deepEqual(await etcd.getAll().prefix('/node/').strings(), { '/node/a': '6', '/node/leased': '2' });
  await lease.revoke();
  assert.equal(await etcd.get('/node/leased'), null);
  // The client recognizes this error by its text.
  await assert.rejects(etcd.put('/node/a').lease(4711).exec(), EtcdLeaseInvalidError);

  await etcd.lock('node').do(() => assert.rejects(etcd.lock('node').acquire(), EtcdLockFailedError));
  const election = etcd.election('node');
  const campaign = election.campaign('north');
  await once(campaign, 'elected');
  const observer = await election.observe();
  assert.equal(observer.leader(), 'north');
  await observer.cancel();
  await campaign.resign();
  console.log("Node's etcd3 works");
}

const etcd = new Etcd3({ hosts: process.argv[2] });
main(etcd).finally(() => etcd.close());
