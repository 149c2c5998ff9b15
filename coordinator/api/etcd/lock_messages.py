"""Defines the protobuf messages of etcd's `Lock` and `Election` services, for which aetcd has no stubs."""

from collections.abc import Mapping
from typing import Any, Final

from aetcd.rpc import kv_pb2, rpc_pb2
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

_Field = descriptor_pb2.FieldDescriptorProto
_BYTES, _INT64 = _Field.TYPE_BYTES, _Field.TYPE_INT64
_HEADER: Final = rpc_pb2.ResponseHeader


def _define_message(name: str, /, **fields: Any) -> Any:
    """Return the class of a message. Its fields are numbered from 1, and each has a scalar type or a message class."""
    package, _, short_name = name.partition(".")
    nested: Mapping[str, Any] = {key: kind.DESCRIPTOR for key, kind in fields.items() if not isinstance(kind, int)}
    imports = sorted({descriptor.file.name for descriptor in nested.values()})
    file = descriptor_pb2.FileDescriptorProto(
        name=f"{name}.proto", package=package, dependency=imports, syntax="proto3"
    )
    message = file.message_type.add(name=short_name)
    for number, (key, kind) in enumerate(fields.items(), 1):
        field = message.field.add(name=key, number=number, label=_Field.LABEL_OPTIONAL)
        if key in nested:
            field.type, field.type_name = _Field.TYPE_MESSAGE, f".{nested[key].full_name}"
        else:
            field.type = kind
    added = descriptor_pool.Default().AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(added.message_types_by_name[short_name])


LockRequest: Final = _define_message("v3lockpb.LockRequest", name=_BYTES, lease=_INT64)
LockResponse: Final = _define_message("v3lockpb.LockResponse", header=_HEADER, key=_BYTES)
UnlockRequest: Final = _define_message("v3lockpb.UnlockRequest", key=_BYTES)
UnlockResponse: Final = _define_message("v3lockpb.UnlockResponse", header=_HEADER)

LeaderKey: Final = _define_message("v3electionpb.LeaderKey", name=_BYTES, key=_BYTES, rev=_INT64, lease=_INT64)
CampaignRequest: Final = _define_message("v3electionpb.CampaignRequest", name=_BYTES, lease=_INT64, value=_BYTES)
CampaignResponse: Final = _define_message("v3electionpb.CampaignResponse", header=_HEADER, leader=LeaderKey)
ProclaimRequest: Final = _define_message("v3electionpb.ProclaimRequest", leader=LeaderKey, value=_BYTES)
ProclaimResponse: Final = _define_message("v3electionpb.ProclaimResponse", header=_HEADER)
LeaderRequest: Final = _define_message("v3electionpb.LeaderRequest", name=_BYTES)
LeaderResponse: Final = _define_message("v3electionpb.LeaderResponse", header=_HEADER, kv=kv_pb2.KeyValue)
ResignRequest: Final = _define_message("v3electionpb.ResignRequest", leader=LeaderKey)
ResignResponse: Final = _define_message("v3electionpb.ResignResponse", header=_HEADER)
