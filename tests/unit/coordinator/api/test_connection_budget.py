import pytest

from coordinator.api.http import connections


def test_descriptors_that_connections_borrow_are_limited_and_returned():
    guests = connections.Guests(limit=10, descriptors=5)
    with guests.borrow(2), guests.borrow(2), pytest.raises(OSError, match="too many"), guests.borrow(2):
        pass
    with guests.borrow(5):
        pass
