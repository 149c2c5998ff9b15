"""The drill's steps for schemas: whichever coordinator is active after a fault rejects a typo."""

import json

PORT = {"type": "object", "properties": {"port": {"type": "integer", "maximum": 65535}}, "additionalProperties": False}
SECTION = {"schemas": {"checked/": PORT}}
REJECTED = 64  # the exit code


def write_typo(system, prefix="checked/"):
    """Write a valid value and then a typo, and return the violations."""
    key = f"{prefix}port"
    system.wait(lambda: not system.world.run("kv", "put", key, "8080").code, "a valid write")

    system.wait(lambda: system.world.run("kv", "put", key, "808O").code in {0, REJECTED}, "a response to the typo")
    stored = system.wait(lambda: system.world.run("kv", "get", key).out or None, "the stored value")
    return [] if stored.strip() == "8080" else [f"{key} has the value {stored} despite its schema"]


def configure(system):
    """Give another prefix a schema with `kv configure`, and return the violations."""
    (file := system.world.root / "port.schema.json").write_text(json.dumps(PORT), encoding="utf-8")
    words = ("kv", "configure", "configured/", "--schema", str(file), "--yes", "--wait", "none")
    system.wait(lambda: not system.world.run(*words).code, "`kv configure`")
    return write_typo(system, "configured/") + write_typo(system)
