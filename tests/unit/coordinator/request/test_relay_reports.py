"""What reports of ICs change at MIC, and which of its tasks they wake."""

import anyio
import anyio.lowlevel

from coordinator.request import notifier
from coordinator.state import membership
from tests.support import builders, mic_world
from tiercast_core import names
from tiercast_core.propagation.protocol import events, messages, objects


def ack_of(served, number, level=messages.Level.READY):
    content = served.ctx.state.content
    epoch = names.Epoch(1, number)
    return messages.AckState(content.version, content.digest, level, messages.Outcome.OK, epoch)


def report(tree, link, seq, server, ack):
    rows = (messages.Row(server, True, ack),)
    tree.feed(events.FrameReceived(link, messages.Rollup(seq, False, rows)))


def test_a_server_that_repeats_numbers_which_only_its_ic_reported_gets_a_greater_boot_counter() -> None:
    async def main() -> None:
        world = mic_world.World()
        async with world.running() as (served, tree):
            server = await world.enroll(served, "n1")
            assert (await world.apply(served, builders.document()))[0] == ""
            tree.connect_relay("icn1", server, server)
            (relay,) = served.ctx.master.relays
            report(tree, relay.link, 2, server, ack_of(served, 5, messages.Level.ACCEPTED))
            report(tree, relay.link, 3, server, ack_of(served, 9))
            assert served.ctx.master.convergence.summary.ready == 1

            admission = served.ctx.state.content.admissions[server]
            kind, old = messages.ChildKind.SHELL, ack_of(served, 7)
            hello = messages.Hello(
                1,
                mic_world.CLUSTER,
                kind,
                "",
                1,
                objects.SerialNumbers(),
                "",
                admission.raw,
                old,
                max_protocol=messages.PROTOCOL,
            )
            link = names.LinkId(99)
            tree.feed(events.ChildConnected(link, server, events.PeerAuthInfo(admission.content.key_digest)))
            tree.feed(events.FrameReceived(link, hello))
            (welcome,) = [
                send.frame for send in tree.sent if link in send.links and isinstance(send.frame, messages.Welcome)
            ]
            assert welcome.boot == 2

    anyio.run(main)


def test_reports_that_only_count_more_servers_wake_those_who_follow_them_and_no_other_task() -> None:
    async def main() -> None:
        updates, woken = notifier.Notifier(), []

        async def wait(name, wake) -> None:
            await wake()
            woken.append(name)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(wait, "follower", updates.wait)
            tasks.start_soon(wait, "other", updates.wait_for_change)
            await anyio.wait_all_tasks_blocked()
            updates.notify_progress()
            await anyio.wait_all_tasks_blocked()
            assert woken == ["follower"]
            tasks.start_soon(wait, "follower", updates.wait)
            await anyio.wait_all_tasks_blocked()
            updates.notify()
        assert sorted(woken) == ["follower", "follower", "other"]

    anyio.run(main)


def test_the_end_of_a_rollout_wakes_every_task() -> None:
    async def main() -> None:
        async with mic_world.World().running() as (served, tree):
            tree.connect(mic_world.FIRST)
            with anyio.fail_after(10):
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(served.ctx.notifier.wait_for_change)
                    await anyio.lowlevel.checkpoint()
                    tree.ack(mic_world.FIRST)

    anyio.run(main)


def test_the_targeted_servers_follow_the_current_admissions_and_placement() -> None:
    async def main() -> None:
        world = mic_world.World()
        async with world.running() as (served, _tree):
            await world.enroll(served, "n1")
            last, past = membership.TargetsCache(), served.ctx.state
            first = last.get(past.content, past.expanded)
            assert last.get(past.content, past.expanded) is first
            assert (await world.apply(served, builders.document()))[0] == ""
            await world.enroll(served, "n2")
            for now in (served.ctx.state, past):
                targets = last.get(now.content, now.expanded)
                assert (
                    targets
                    == membership.target_servers(now.content, now.expanded)
                    == last.get(now.content, now.expanded)
                )
            assert targets == first
            assert served.ctx.served().asked == membership.target_servers(
                served.ctx.state.content, served.ctx.state.expanded
            )

    anyio.run(main)
