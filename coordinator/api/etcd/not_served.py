"""Lists the methods of etcd's API that are not implemented, each with the Tiercast command to use instead."""

from collections.abc import Mapping
from typing import Final

_ALWAYS: Final = "authentication is always enabled; `tiercast whoami` shows the account of a token"
_SCOPES: Final = (
    "permissions are the scopes of a token: tiercast admin token create NAME --scope kv:/kv/app/:rw"
)
_MEMBERS: Final = "each mic role in the document is a member (tiercast apply FILE); tiercast store members --set replaces the members"
_CHECK: Final = "tiercast store check reads every record and verifies its checksum"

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
        "Snapshot": "tiercast store snapshot --output FILE writes the whole store",
        "MoveLeader": "another coordinator takes over when the active one stops: tiercast server stop",
        "Downgrade": "docs/compatibility.md says which releases can open a store",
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
