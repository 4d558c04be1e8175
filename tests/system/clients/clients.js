// SPDX-License-Identifier: Apache-2.0
// The part of clients.py that is JavaScript. usage: clients.js redis|ioredis plain|cluster HOST:PORT...
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { setTimeout: sleep } = require("node:timers/promises");

const [name, mode, ...addresses] = process.argv.slice(2);
const library = require(name), cluster = mode === "cluster";
const urls = addresses.map((address) => `redis://${address}`), url = urls[0];
const complaints = [];
const heard = (client) => client.on("error", (error) => complaints.push(error.message));

// Each connects, and does what the two spell differently.
const begin = {
    async redis() {
        const rootNodes = urls.map((url) => ({ url })); // it does not remember replicas
        const r = heard(cluster ? library.createCluster({ rootNodes }) : library.createClient({ url }));
        await r.connect();
        assert.equal(await r.set("a", "1", { EX: 900, NX: true }), "OK");
        assert.deepEqual(await r.multi().incr("a").get("a").exec(), [2, "2"]);
        await r.mSet({ "{k}1": "x", "{k}2": "y" });
        assert.deepEqual(await r.mGet(["{k}1", "{k}3"]), ["x", null]);
        const leader = cluster ? await r.nodeClient(r.masters[0]) : r;
        return [r, leader.scanIterator({ MATCH: "{k}*" })];
    },
    async ioredis() {
        const r = heard(cluster ? new library.Cluster([url]) : new library.Redis(url));
        assert.equal(await r.set("a", "1", "EX", 900, "NX"), "OK");
        assert.deepEqual(await r.multi().incr("a").get("a").exec(), [[null, 2], [null, "2"]]);
        await r.mset({ "{k}1": "x", "{k}2": "y" });
        assert.deepEqual(await r.mget("{k}1", "{k}3"), ["x", null]);
        return [r, (cluster ? r.nodes("master")[0] : r).scanStream({ match: "{k}*" })];
    },
};

async function leaderChanges() {
    console.log("ready");
    await once(process.stdin, "data");
}

async function main() {
    const [r, pages] = await begin[name](), keys = [], large = "x".repeat(3e6);
    for await (const page of pages) keys.push(...page);
    assert.deepEqual(keys.sort(), ["{k}1", "{k}2"]);
    assert.ok(await r.ttl("a") > 0);
    await r.set("large", large);
    await assert.rejects(r.set("large", large.repeat(3)), /8000000/);
    assert.ok(await r.get("large") === large);
    assert.deepEqual(complaints, []);
    if (cluster) {
        await leaderChanges(); // by a handover
        assert.equal(await r.incr("a"), 3);
        await leaderChanges(); // by a kill
        while (await r.set("after", "1").catch(String) !== "OK") await sleep(50);
        assert.equal(await r.get("a"), "3");
    }
    console.log("done");
    process.exit(0);
}

setTimeout(() => assert.fail(`no end: ${complaints}`), 55000);
main();
