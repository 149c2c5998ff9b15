"""Formats decoded JSON as YAML. libyaml gets its events directly, because PyYAML's tree of nodes takes several times as
long for a large listing.
"""

import functools

import yaml

_MAPPING = yaml.MappingStartEvent(None, None, implicit=True), yaml.MappingEndEvent()
_SEQUENCE = yaml.SequenceStartEvent(None, None, implicit=True), yaml.SequenceEndEvent()
_DUMPER = yaml.SafeDumper(None)  # type: ignore[arg-type]  # it only names types, and writes nothing


def dump(value: object) -> str:
    """Return the YAML text in block style, with the mappings in their order."""
    events: list[yaml.Event] = [yaml.StreamStartEvent(), yaml.DocumentStartEvent()]
    _add_events(value, events)
    events += yaml.DocumentEndEvent(), yaml.StreamEndEvent()
    text: str = yaml.emit(events, Dumper=yaml.CSafeDumper, allow_unicode=True)
    return text


def _add_events(value: object, events: list[yaml.Event]) -> None:
    if isinstance(value, dict):
        events.append(_MAPPING[0])
        for name, item in value.items():
            events.append(_to_event(name))
            _add_events(item, events)
        events.append(_MAPPING[1])
    elif isinstance(value, list):
        events.append(_SEQUENCE[0])
        for item in value:
            _add_events(item, events)
        events.append(_SEQUENCE[1])
    else:
        events.append(_to_event(value))


@functools.lru_cache(maxsize=256, typed=True)
def _to_event(value: object) -> yaml.Event:
    """A text that would be read as another type must be quoted."""
    node = _DUMPER.represent_data(value)
    is_plain = _DUMPER.resolve(yaml.ScalarNode, node.value, (True, False)) == node.tag
    return yaml.ScalarEvent(None, node.tag, (is_plain, isinstance(value, str)), node.value)
