"""The drill for keys, as one round of the whole length. Needs root and nginx, and `keys-etcd` also needs etcd."""

import functools

from tests.soak import chain, rounds


def play(seed, base, seconds, options=()):
    return chain.play(seed, base, "tests.drill.keys", ("--seconds", str(seconds), *options))


SUITE = rounds.Suite("the drill for keys: both clients and `kv render` while servers fail", play, is_one_round=True)
IN_ETCD = rounds.Suite("the same with a store in etcd", functools.partial(play, options=["--etcd"]), is_one_round=True)
