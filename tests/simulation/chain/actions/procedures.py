"""The operator grows, shrinks and repairs the cluster, and starts one of these procedures during another.

Invariant: once no machine is held any longer, an operator who repeats the rejected commands and follows the printed
hints reaches a complete cluster that has every acknowledged key.
"""

import functools
import re

from coordinator.servers.members import prepare
from tests.simulation.chain import document, registry
from tests.simulation.chain.actions import changes
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL
from tiercast_core.host import logs

MOMENTS = ("beginning", "middle", "end")
FAULTS = ("pause", "loss")
FIRST_ENDPOINT = f"https://{document.HEAD_ADDRESS}:8443"  # a paused machine would hold a write for minutes
MOMENT_S = 30.0
HELD_S = 8.0
ROUND_S, ROUNDS = 8.0, 12
PATIENCE = 3
"""The rounds for which the operator waits before following a hint that gives something up."""
_MOVE_MOMENTS = ("copying the store", "sealed the store for a move", "finished copying the store")


def coordinators(wanted):
    places = document.places(wanted)
    return sorted(places[name][1] for name, role in wanted["roles"].items() if role.get("type") == "mic")


class Operator:
    """Runs the procedures of `run-a-cluster.md`. Each concerns one machine, which a fault may hold at some moment."""

    def __init__(self, world, options="--now"):
        self.world, self.options = world, options
        world.checks_hints = True
        self.subject = coordinators(world.document)[-1]
        self.keys, self.lost, self.revoked, self.round = [], set(), set(), 0
        self.unfinished = []
        """Functions that run the remaining commands of the procedures, and return whether they have succeeded."""
        self.moment, self.on_moment = "", lambda: None
        self._before = world.document
        self.is_move_open = True
        self._observe_moves()

    def _observe_moves(self):
        read = prepare.move_in_progress

        async def observe(ctx):
            move = await read(ctx)
            self.is_move_open = move is not None
            return move

        prepare.move_in_progress = observe

    def do(self, attempt):
        if not attempt():
            self.unfinished.append(attempt)

    def write_key(self):
        key = f"procedures/{KERNEL.now:.2f}"
        if self.world.tiercast("kv", "put", key, "kept", "--server", FIRST_ENDPOINT).status == 0:
            self.keys.append(key)

    # --- changes of the document ----------------------------------------------------------------------------------

    def apply(self, edit):
        options = self.options.split()

        def attempt():
            before, count = self.world.document, len(options)
            result = self.world.apply(edit, " ".join(options))
            if result.status == 0:
                self._before = before
            elif found := re.search(r"(?:use|add) (--allow-removals \d+)", result.errors):
                options.append(found[1])
            elif (found := re.search(r"--server \S+|--step \d+", result.errors)) or (
                (found := re.search(r"--strand ([\w,]+)", result.errors)) and self._are_lost(found[1])
            ):
                options.append(found[0])
            elif "`--replace`" in result.errors and self.round >= PATIENCE and "--urgent" not in options:
                options.append("--replace")
            return result.status == 0 or (count < len(options) < 8 and attempt())

        self.do(attempt)

    def _are_lost(self, names):
        return set(names.split(",")) <= self.lost

    def _know(self, address):
        addresses = {address, *(one for server in self.world.servers_of("hq") for one in server.machine.addresses)}
        self.world.tiercast("context", "servers", *(f"https://{one}:8443" for one in sorted(addresses)), must=True)
        return address

    def _new_address(self):
        self.world.notes["last address"] = host = self.world.notes.get("last address", 100) + 1
        return self._know(f"10.0.0.{host}")

    def grow(self, moment=""):
        world, count = self.world, len(coordinators(self.world.document))
        orders = (count + 1, count + 2) if count < 5 else ()
        for name in (f"hq{order}" for order in orders):
            if name in self.lost:
                self.do(functools.partial(self._revoke, name))
            if name in self.lost or name not in world.servers:
                self.do(functools.partial(self._join, self._new_machine(name, self._new_address())))
        world.wait(3.0)

        def edit(wanted):
            for order in orders:
                name = f"hq{order}"
                wanted["servers"][name] = {"interfaces": {"lan": world.servers[name].machine.addresses[-1]}}
                wanted["structure"]["hq"][name] = []
                for kind in ("mic", "ws"):
                    document.place(wanted, f"{kind}{order}", name, {"type": kind, "order": order})

        self.subject = f"hq{orders[-1]}" if orders and moment else self.subject
        self._expect(moment, _MOVE_MOMENTS)
        self.apply(edit)

    def shrink(self, moment=""):
        leaving = coordinators(self.world.document)[1:][-2:]

        def edit(wanted):
            for name in leaving:
                del wanted["servers"][name]
                for role in wanted["structure"]["hq"].pop(name):
                    del wanted["roles"][role]

        self._expect(moment, ("", "the store moves", "sealed the store for a move"))
        self.apply(edit)

    def change_address(self, moment=""):
        name = self._coordinator()
        self.world.servers[name].machine.addresses.append(address := self._new_address())
        self._expect(moment, _MOVE_MOMENTS)
        self._apply_address(name, address)

    def _coordinator(self):
        wanted = coordinators(self.world.document)
        return self.subject if self.subject in wanted else wanted[-1]

    def _apply_address(self, name, address):
        def edit(wanted):
            if name in wanted["servers"]:
                wanted["servers"][name]["interfaces"]["lan"] = address

        self.apply(edit)

    def cancel(self, moment=""):
        """As the first procedure, it cancels a growth whose copies are being made, or are just complete."""
        if moment:
            self._expect("middle" if moment == "end" else "beginning", _MOVE_MOMENTS, lambda: None)
            self.grow()
            self.subject = coordinators(self.world.document)[-1]
            self.await_moment()
            self._expect(moment, ("", "deleted the coordinator's data from this server", "the store moves"))
        self.do(self._abort)

    def _abort(self):
        changes.abort(self.world)
        request = self.world.records.requests[-1]
        if request.status == 0:
            self.world.document = self._before
        return request.status == 0 or bool(re.search("nothing to abort|already being undone", request.output))

    # --- machines -------------------------------------------------------------------------------------------------

    def lose(self, name):
        self.world.servers[name].scrap()
        self.world.disturb("wipe", self.world.servers[name])
        self.lost.add(name)

    def _new_machine(self, name, *addresses):
        self.lost.discard(name)
        new = self.world.add_machine(name, "hq", addresses[0])
        new.machine.addresses = list(addresses)
        return new

    def _revoke(self, name):
        if is_revoked := self.world.tiercast("server", "expel", name, "--yes").status == 0:
            self.revoked.add(self.world.servers[name])
        return is_revoked

    def _join(self, server, *options):
        world = self.world
        if world.servers[server.name] is not server or server.name in self.lost:
            return True
        printed = world.tiercast("token", "create", "--server", server.name, *options)
        if (f"`tiercast server expel {server.name}`" in printed.errors and self._revoke(server.name)) or (
            options and "has joined" in printed.errors
        ):
            printed = world.tiercast("token", "create", "--server", server.name)
        if printed.status:
            return False
        line, *places = printed.output.split()[3:]
        if server.tiercast("server", "join", "-", *places, "--timeout", "5s", given=line).status:
            return False
        server.enable()
        return True

    def replace(self, moment="", address=""):
        old = self.world.servers[self.subject]
        if old.name not in self.lost:
            self.lose(old.name)
            self.world.wait(HELD_S)
        new = self._new_machine(old.name, *([address] if address else old.machine.addresses))
        self._expect(moment, ("", "worker", "standing by"))
        self.do(functools.partial(self._join, new, "--replace"))

    def replace_elsewhere(self, moment=""):
        self.replace(address=(address := self._new_address()))
        self.world.wait(ROUND_S)
        self._expect(moment, _MOVE_MOMENTS)
        self._apply_address(self.subject, address)

    def substitute(self):
        """A server with another name takes over the roles of a lost one."""
        self.lose(old := self.subject)
        self.do(functools.partial(self._join, self._new_machine(new := "hq9", self._new_address())))
        self.world.wait(2 * HELD_S)

        def edit(wanted):
            del wanted["servers"][old]
            wanted["servers"][new] = {"interfaces": {"lan": self.world.servers[new].machine.addresses[0]}}
            wanted["structure"]["hq"][new] = wanted["structure"]["hq"].pop(old)

        self.apply(edit)

    def recover(self):
        """The majority is lost, so the first coordinator continues alone, and the others are removed."""
        first, *others = coordinators(self.world.document)
        for name in others:
            self.lose(name)
        server = self.world.servers[first]
        has_returned = self.world.disturb("stop", server, 1000)
        server.stop()
        server.tiercast("store", "recover", "--yes", must=True)
        server.enable()
        has_returned()
        self.world.await_coordinator()
        self.options += f" --strand {','.join(others)}"
        self.shrink()
        for name in others:
            self.do(functools.partial(self._revoke, name))

    def rejoin(self, moment=""):
        server = self.world.servers[self.subject]

        def attempt():
            if self.world.servers[server.name] is not server or server.name in self.lost:
                return True
            if server.name not in coordinators(self.world.document) and self.round:
                return True
            server.is_enabled = False
            server.power_off()
            server.power_on()
            self.world.disturb("power", server)
            if not self.round:
                server.delete("store")
            result = server.tiercast("store", "rejoin")
            server.enable()
            return result.status == 0 or (self.round and server.tiercast("store", "ready").status == 0)

        self._expect(moment, ("", "worker", "standing by"))
        self.do(attempt)

    # --- moments --------------------------------------------------------------------------------------------------

    def _expect(self, moment, phrases, act=None):
        """Call `on_moment` or `act` when a process logs the phrase for the `moment` of the procedure that begins."""
        if not moment:
            return
        self.moment, write = phrases[MOMENTS.index(moment)] or "now", logs.Log._write
        self._act = act or self.on_moment

        def listen(log, level, phrase, *given, **named):
            write(log, level, phrase, *given, **named)
            is_own = KERNEL.current.machine.name == self.subject
            is_meant = "mic" in KERNEL.current.name if self.moment == "worker" else phrase == self.moment
            if is_meant and (is_own or self.moment in {"the store moves", _MOVE_MOMENTS[1]}):
                self._reach()

        logs.Log._write = listen

    def _reach(self):
        if self.moment:
            self.world.tell(f"the moment has come: {self.moment}")
            self.moment = ""
            KERNEL.after(0.0, self._act)

    def await_moment(self):
        if self.moment != "now":
            KERNEL.run(MOMENT_S, lambda: not self.moment)
        self._reach()
        self.world.wait(0.001)

    # --- the end --------------------------------------------------------------------------------------------------

    def finish(self, *, waits_for_rollout=True):
        for self.round in range(1, ROUNDS):
            self.write_key()
            self.unfinished = [one for one in self.unfinished if not one()]
            is_due = not self.unfinished or self.round > PATIENCE
            for name in sorted(self.lost & set(coordinators(self.world.document))) if is_due else ():
                self.subject = name
                self.replace()
            self.world.wait(ROUND_S)
            if not (fault := next(self._faults(waits_for_rollout), "")):
                break
            self._follow_hints()
        else:
            shown = "".join(self.world.tiercast(*one).output for one in (("status",), ("rollout",), ("migration",)))
            raise BrokenPromiseError("P7", f"the hints lead nowhere: {fault}\n{shown}")
        stored = self.world.tiercast("kv", "get", "procedures/", "--prefix", must=True).output
        if missing := [key for key in self.keys if key not in stored]:
            raise BrokenPromiseError("K1", f"acknowledged keys are lost: {missing}")

    def _follow_hints(self):
        shown = "".join(one.output + one.errors for one in map(self.world.tiercast, ("status", "rollout", "migration")))
        for name in sorted(set(re.findall(r"tiercast server expel (\w+)", shown)) & self.lost):
            self._revoke(name)
        if re.search("majority|[0-9a-f]{16}/", shown) and "PROBLEM" in shown:
            raise BrokenPromiseError("P7", f"the status blames a healthy majority, or shows a member's ID:\n{shown}")
        for name in sorted(set(re.findall(r"on (\w+) has failed \(no_address\)", shown))):
            if not self.unfinished and self.round >= PATIENCE:
                self._apply_address(name, self.world.servers[name].machine.addresses[-1])
        if "`--strand SERVER`" in shown and self.lost and self.round >= PATIENCE:
            self.world.apply(lambda _document: None, f"--strand {','.join(sorted(self.lost))}")

    def _faults(self, waits_for_rollout):
        """Describe what the cluster still lacks. Former members keep their files for as long as a move is open."""
        if self.unfinished:
            yield "a command is still rejected"
        rollout = self.world.tiercast("rollout", "-o", "json")
        if waits_for_rollout and (rollout.status or rollout.json()["state"] not in {"done", "aborted"}):
            yield "the rollout has not ended"
        wanted = coordinators(self.world.document)
        for name in sorted(self.lost.difference(wanted)):
            lost = self.world.servers[name]
            # A machine can be lost just after it has deleted its copy and told the coordinator.
            has_left = not self.is_move_open and not any(lost.directory.glob("store*"))
            yield from [f"no hint says to revoke {name}"] * (not has_left and lost not in self.revoked)
        for server in (one for one in self.world.servers_of("hq") if one.name not in self.lost):
            if server.name not in wanted:
                yield from [f"{server.name} keeps the store"] * (server.directory / "store").exists()
            elif server.tiercast("store", "ready").status:
                yield f"{server.name} is not ready"
            else:
                yield from self._member_faults(server, wanted)

    def _member_faults(self, server, wanted):
        members = re.findall(r"(\w+)/\w+[/@]([\d.]+)", server.tiercast("store", "status").output)
        addresses = {self.world.document["servers"][name]["interfaces"]["lan"] for name in wanted}
        if len(wanted) > 1 and {address for _, address in members} != addresses:
            yield f"{server.name} has the members {members}"
        if any((server.directory / f"store.before-{token}").exists() for token, _ in members):
            yield f"{server.name} keeps the previous group, because the move is open"


PROCEDURES = ("grow", "shrink", "change_address", "replace", "replace_elsewhere", "rejoin", "cancel")
REPAIRS = ("replace_elsewhere", "grow", "shrink", "replace", "rejoin", "substitute")


@registry.action(weight=0, first=PROCEDURES, moment=MOMENTS, fault=FAULTS, second=PROCEDURES)
def overlap_procedures(world, first, moment, fault, second):
    """The machine that the first procedure concerns is paused or lost at some moment, and the second one begins."""
    operator, paused = Operator(world), []

    def hold():
        if fault == "loss":
            operator.lose(operator.subject)
            return
        paused.extend(world.servers[operator.subject].processes())
        for process in paused:
            KERNEL.pause(process)

    operator.on_moment = hold
    operator.write_key()
    getattr(operator, first)(moment)
    operator.await_moment()
    resume = world.disturb("pause", world.servers[operator.subject], 1000)
    world.wait(HELD_S)
    operator.write_key()
    getattr(operator, second)()
    world.wait(HELD_S)
    operator.write_key()
    for process in paused:
        KERNEL.resume(process)
    resume()
    operator.finish()


@registry.action(weight=0, procedure=REPAIRS)
def repair_during_release(world, procedure):
    """With `--urgent`, the procedure passes the release, which keeps its state, and no shop restarts."""

    def releases():
        view = world.tiercast("rollout", "-o", "json", must=True).json()
        return [(one["applications"], one["state"]) for one in view["releases"]], len(world.records.runs)

    before, operator = releases(), Operator(world, "--urgent")
    operator.write_key()
    getattr(operator, procedure)()
    operator.finish(waits_for_rollout=False)
    if (after := releases()) != before or not before[0]:
        raise BrokenPromiseError("P7", f"the repair has disturbed the release: {before} has become {after}")


@registry.action(weight=0)
def recover_during_release(world):
    """The majority is lost while a release waits for its window. No shop restarts during the recovery."""
    before, operator = len(world.records.runs), Operator(world, "--urgent")
    operator.recover()
    operator.finish(waits_for_rollout=False)
    if len(world.records.runs) != before:
        raise BrokenPromiseError("P7", "the recovery has restarted a shop outside its window")
    world.apply(lambda _document: None, "--now")  # the end of a story aborts a rollout, and with it the removal
    world.wait(3 * ROUND_S)
