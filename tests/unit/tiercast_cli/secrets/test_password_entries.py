"""Which entries of a settings file make `kv apply` ask."""

import pytest

from tiercast_cli.secrets import password_choice, password_entries

PASSWORDS = """
DB_PASSWORD=secret
DB_PASSWORD=123456
PGPASSWORD=a
MYSQL_PWD=1234
SMTP_PASS=a
APP_KEY=base64:2fl+Ktvkfl+Fuz4Qp/A75G2RTiWVA/ZoKZvp6fiiM10=
AWS_SECRET_ACCESS_KEY=/JalrXUtnFEMI/K7MDENG
SECRET_KEY_BASE=abc
JWT_SECRET_PREVIOUS=abc
STRIPE_KEY=sk_test_51abcdefghijk
GITHUB_TOKEN=abc
auth/clientSecret=abc
server.ssl.key-store-password=abc
spring.datasource.password=${DB_PASSWORD:petclinic}
CACHE=redis://:abc@cache:6379
spring.datasource.url=jdbc:mysql://db/shop?user=app&password=abc
ConnectionStrings/Default=Server=db;User Id=app;Password=abc
PEM=-----BEGIN RSA PRIVATE KEY-----
env=[{"name": "DB_PASSWORD", "value": "abc"}]
"""
OTHERS = """
TOKEN_TTL=3600
TOKEN_TTL=1h
MAX_TOKENS=4096
DB_PASSWORD=
REDIS_PASSWORD=null
spring.datasource.password=${DB_PASSWORD}
spring.datasource.password=${DB_PASSWORD:}
spring.datasource.password=${A:${B}}
spring.datasource.url=postgres://app:${DB_PASSWORD}@db/shop
spring.datasource.url=jdbc:mysql://db:3306/shop?user=a@b.example
DB_PASSWORD_FILE=/run/secrets/db
PASSWORD_MIN_LENGTH=12
security/password/encoder=bcrypt
REQUIRE_PASSWORD=true
TOKEN_URL=https://login.example/token
proxy_pass=http://backend:8080
AWS_ACCESS_KEY_ID=AKIAIOSFODNN7EXAMPLE
STRIPE_PUBLIC_KEY=pk_test_51abcdefghijk
CACHE_KEY=shop
private-key=classpath:app.key
BYPASS=all
ports=[80, 443]
"""


@pytest.mark.parametrize("line", PASSWORDS.strip().splitlines())
def test_a_password_raises_the_question(line):
    assert password_entries.has_password_in_text(*line.split("=", 1))


@pytest.mark.parametrize("line", OTHERS.strip().splitlines())
def test_a_setting_about_a_password_or_a_placeholder_raises_no_question(line):
    assert not password_entries.has_password_in_text(*line.split("=", 1))


def test_a_section_may_have_a_password_only_if_it_is_stored_or_plain_and_never_for_a_secret():
    sections = {"site:north": {"db/password": "abc"}}
    password_choice.check_sections(sections, sections, (), ())
    password_choice.check_sections(sections, {}, (), {"db/password"})
    for stored, secrets in (({}, ()), (sections, {"db/password"})):
        with pytest.raises(password_choice.PasswordError):
            password_choice.check_sections(sections, stored, secrets, ())
