"""A certificate for a Kubernetes Service covers the Service's usual names, on every port."""

import pytest
from cryptography import x509

from tiercast_core.trust import authority, certificates

SERVICE = {"db", "db.shop", "db.shop.svc", "db.shop.svc.cluster.local"}


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("db.shop.svc", SERVICE),
        ("db.shop.svc.cluster.local", SERVICE),
        ("db-0.members.shop.svc", {"db-0.members.shop.svc"}),
        ("db.shop.example", {"db.shop.example"}),
    ],
)
def test_only_the_name_of_a_service_brings_further_names(address, expected):
    keys, public = authority.create_authority("c1", 1e9), certificates.public_pem(certificates.new_key())
    for addresses, names in (([address], []), ([], [address])):
        issued = x509.load_pem_x509_certificate(authority.issue_https(keys, public, addresses, names, 1e9))
        listed = issued.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert set(listed.get_values_for_type(x509.DNSName)) == expected
