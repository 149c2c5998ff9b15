"""Describes the role type `notice` for `validate` and `plan`. The implementation is imported only to run a role."""

from collections.abc import Callable

import pydantic

from coordinator import role


class NoticeParams(pydantic.BaseModel):
    """The role's `params` in the document."""

    port: int = pydantic.Field(ge=1024, le=65535, description="The port on which the page is served.")
    text: str = pydantic.Field(min_length=1, description="The text of the notice.")
    page: str = pydantic.Field("{text}\n", description="The page template, which must contain {text}.")

    @pydantic.field_validator("page")
    @classmethod
    def has_the_text(cls, page: str) -> str:
        if "{text}" not in page:
            raise ValueError("the page must contain {text}")
        return page


def load() -> Callable[[], role.Role]:
    from notice import implementation

    return implementation.Notice


def ports(params: NoticeParams) -> tuple[int, ...]:
    return (params.port,)


def hot(old: NoticeParams, new: NoticeParams) -> bool:
    """Return whether the change can be applied in place. Only a new port needs a restart."""
    return old.port == new.port


TYPE = role.RoleType(name="notice", params=NoticeParams, load=load, ports=ports, hot=hot)
