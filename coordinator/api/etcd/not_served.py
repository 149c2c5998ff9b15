"""Lists the methods of etcd's API that are not implemented, each with the Tiercast command to use instead."""

from collections.abc import Mapping
from typing import Final

_ALWAYS: Final = "authentication is always enabled; `tiercast whoami` shows the account of a token"
_SCOPES: Final = (
    "grant permissions as the scopes of a token, as in `tiercast admin token create NAME --scope kv:app/:rw`"
)
_MEMBERS: Final = (
    "add or remove mic roles in the document with `tiercast apply FILE`, because each mic role is a member; `tiercast "
    "store members --set` replaces all members"
)
_CHECK: Final = "run `tiercast store check`, which reads every record and verifies its checksum"

COMMANDS: Final[Mapping[str, Mapping[str, str]]] = {
    "etcdserverpb.Cluster": {
        "MemberAdd": _MEMBERS,
        "MemberRemove": _MEMBERS,
        "MemberUpdate": _MEMBERS,
        "MemberPromote": _MEMBERS,
    },
    "etcdserverpb.Maintenance": {
        "Hash": _CHECK,
        "HashKV": _CHECK,
        "Snapshot": "run `tiercast store snapshot --output FILE`, which saves the whole store",
        "MoveLeader": (
            "run `tiercast server stop` on the active coordinator's server, so that another coordinator takes over"
        ),
        "Downgrade": "see docs/compatibility.md for the releases that can open a store",
    },
    "etcdserverpb.Auth": {
        "AuthEnable": _ALWAYS,
        "AuthDisable": _ALWAYS,
        "AuthStatus": _ALWAYS,
        "UserAdd": "tiercast admin add NAME --no-password",
        "UserGet": "tiercast admin list",
        "UserList": "tiercast admin list",
        "UserDelete": "tiercast admin remove NAME",
        "UserChangePassword": "tiercast admin passwd NAME",
        "UserGrantRole": "tiercast admin role NAME operator",
        "UserRevokeRole": "tiercast admin role NAME viewer",
        "RoleAdd": _SCOPES,
        "RoleGet": _SCOPES,
        "RoleList": _SCOPES,
        "RoleDelete": _SCOPES,
        "RoleGrantPermission": _SCOPES,
        "RoleRevokePermission": _SCOPES,
    },
}
