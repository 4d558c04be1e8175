# SPDX-License-Identifier: Apache-2.0
"""What happens to a cluster on a network. Each function gets one that is being written to, and leaves it whole."""
import json
import time

from cluster import until


def cut(senders, receivers, percent=100):
    for node in receivers:
        node.machine.drop([sender.machine for sender in senders], percent)


def part(some, others):
    cut(some, others)
    cut(others, some)


def heal(c):
    c.network.heal()
    index = int(c.goes_on().info("applied_index"))
    until(lambda: all(int(node.info("applied_index") or 0) >= index for node in c.started()), "all to catch up")


def partition(c):
    """The leader is in the minority."""
    nodes = c.roles()
    few, most = nodes[:len(nodes) // 2], nodes[len(nodes) // 2:]
    part(few, most)
    c.goes_on(most)
    until(lambda: few[0].info("role") != "leader", "the old leader to give up")
    heal(c)


def one_way(c):
    """A leader is heard and hears nobody; then the other way round; then a follower is deaf."""
    leader, *others = c.roles()
    cut(others, [leader])
    c.goes_on(others)
    heal(c)
    leader, *others = c.roles()
    cut([leader], others)
    c.goes_on(others)
    heal(c)
    *others, deaf = c.roles()
    cut(others, [deaf])
    until(lambda: deaf.info("role") == "candidate", "it to miss the leader")
    c.goes_on(others)
    heal(c)


def partial(c):
    """The leader reaches one member only, who reaches everybody."""
    leader, _, *beyond = c.roles()
    part([leader], beyond)
    until(lambda: any(node.info("leader_id") != str(leader.id) for node in beyond), "the leader to be missed")
    c.goes_on()
    heal(c)


def loss(c):
    """Of one packet in ten, and then of the leader."""
    cut(c.nodes, c.nodes, percent=10)
    leader = c.goes_on(writes=120)
    leader.kill()
    c.goes_on()
    leader.start()
    heal(c)


def handover(c):
    """A leader closes. Its followers stand one after the other, however far apart they are."""
    leader, *others = c.roles()

    def stood():
        return sum(int(node.info("elections_by_notice")) for node in others)

    before = stood()
    leader.process.terminate()
    leader.ended()
    c.goes_on(others)
    assert 0 < stood() - before < len(others), stood() - before
    leader.start()
    heal(c)


def change(c, *words):
    c.member(*words)
    c.goes_on()


def voters(c):
    return {m["id"] for m in json.loads(c.member("list", "--json"))["members"] if m["votes"]}


def join(c, id):
    follower = c.roles()[-1]
    node = c.newcomer(id)
    node.join(follower, "--when-removed", "exit")
    until(lambda: node.info("standing") == "member" and node.info("keys") != "0", "it to be added")
    return node


def replacement(c):
    """Of the leader, which is cut off, and hears of it later."""
    new = join(c, 6)
    old, *others = c.roles()
    part([old], others)
    c.nodes.remove(old)
    c.goes_on()
    change(c, "replace", old.id, new.id)
    heal(c)
    until(lambda: old.info("standing") == "removed", "it to hear of its removal")
    old.kill()
    assert voters(c) == {node.id for node in c.nodes}


def changes(c):
    """Every other change of members."""
    node = join(c, 7)
    change(c, "promote", node.id)
    assert node.id in voters(c)
    change(c, "lead", node.id)
    change(c, "demote", node.id)
    node.kill()
    node.port += 1
    change(c, "move", node.id, node.address)
    node.join(c.nodes[0], "--when-removed", "exit")
    heal(c)
    c.nodes.remove(node)
    change(c, "remove", node.id)
    assert node.ended() == 3
    change(c, "add", 8, node.address)  # it never comes
    change(c, "remove", 8)
    assert voters(c) == {node.id for node in c.nodes}


def renumbering(c):
    """A member's name gets another address, and nobody is told."""
    node = c.roles()[-1]
    node.kill()
    node.machine.renumber(100 + node.id)
    c.network.publish_names()
    node.start()
    heal(c)


def slowness(c, ms):
    """The delay is real."""
    with c.goes_on().client() as client:
        began = time.monotonic()
        for _ in range(10):  # a delayed link counts in whole milliseconds
            client.all(["PING"])
        took = (time.monotonic() - began) * 100
        print(f"a round trip over one link: {took:.1f} ms")
        assert took >= ms * 0.75
