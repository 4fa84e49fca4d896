"""Tests how `compose adopt` recognises credentials, and finds copies of their values in text."""

import pytest

from strongroom.cluster.features.adopt.images import find_convention, repository_of
from strongroom.cluster.features.imports.patterns import (
    Needle,
    find_embedded,
    is_credential_name,
    is_credential_value,
    looks_secret,
)


def test_credential_names_and_values_are_distinguished_from_settings():
    yes = ["DB_PASSWD", "WEBPASSWORD", "PG_PASS", "ADMIN_PW", "SECRET_KEY_BASE", "--requirepass"]
    no = ["PASSWORD_FILE", "PWD", "BYPASS", "SSH_PUBLIC_KEY", "MAX_TOKENS", "KEYBOARD", "TOKEN_TTL"]
    assert [name for name in (*yes, *no) if is_credential_name(name)] == yes
    values = ["", "true", "/run/secrets/db", "/etc/ssl/tls.key", "file:///key", "/9xQ/Zz+A=", "x"]
    assert [*filter(is_credential_value, values)] == ["/9xQ/Zz+A=", "x"]


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("postgres://app:app@db/app", ["app"]),
        ("redis://:p%40ss@cache:6379", ["p%40ss"]),
        ("amqp://me:p@ss@queue/", ["p@ss"]),
        ("https://example.test:8443/a@b", []),
        ("Server=db;User Id=sa;Password=x1;Encrypt=false", ["x1"]),
        ("jdbc:mysql://db/app?user=me&password=x1&ssl=true", ["x1"]),
        ("redis-server --requirepass 'two words'", ["two words"]),
        ("--default-authentication-plugin=mysql_native_password", []),
    ],
)
def test_passwords_are_found_in_urls_connection_strings_and_commands(text, found):
    assert [text[span.start : span.end] for span in find_embedded(text)] == found


def test_search_for_a_password_does_not_match_an_identical_user_or_host_name():
    text = "USER=shop\nDB_PASSWORD: 'shop'\nurl=db://shop:shop@shop/\nmysql -ushop -pshop shopping"
    marked = text
    for start, end in Needle("shop", is_word=True).find(text):
        marked = f"{marked[:start]}****{marked[end:]}"
    assert marked == (
        "USER=shop\nDB_PASSWORD: '****'\nurl=db://shop:****@shop/\nmysql -ushop -p**** shopping"
    )


@pytest.mark.parametrize("written", ["a$b'c@", "a$$b'c@", "a%24b%27c%40", "a$$b''c@", "a$b\\'c@"])
def test_value_is_found_in_its_escaped_and_url_encoded_forms(written):
    assert Needle("a$b'c@", is_word=False).is_in(f"x {written} y")


@pytest.mark.parametrize(
    ("image", "variable", "setting"),
    [
        (
            "registry.example/library/postgres:17@sha256:00",
            "POSTGRES_PASSWORD",
            "POSTGRES_PASSWORD_FILE",
        ),
        ("registry.example/linuxserver/mariadb", "MYSQL_PASSWORD", "FILE__MYSQL_PASSWORD"),
        ("grafana/grafana:12", "GF_SMTP_PASSWORD", "GF_SMTP_PASSWORD__FILE"),
        ("postgres", "PGPASSWORD", None),
        ("somebody/postgres", "POSTGRES_PASSWORD", None),
        ("localhost:5000/postgres", "POSTGRES_PASSWORD", None),
        ("goauthentik/server", "AUTHENTIK_SECRET_KEY", "AUTHENTIK_SECRET_KEY"),
        ("goauthentik/server", "AUTHENTIK_BOOTSTRAP_PASSWORD", None),
        ("goauthentik/server", "AUTHENTIK_BOOTSTRAP_TOKEN", None),
        ("wordpress", "WORDPRESS_NONCE_SALT", "WORDPRESS_NONCE_SALT_FILE"),
        ("wordpress", "WORDPRESS_API_KEY", None),
        ("grafana/grafana", "GF_AWS_default_SECRET_ACCESS_KEY", None),
        ("grafana/grafana:13.1.0-distroless@sha256:00", "GF_SECURITY_ADMIN_PASSWORD", None),
        ("gitea/gitea:1.20", "GITEA__database__PASSWD", "GITEA__database__PASSWD__FILE"),
        ("gitea/gitea:1.19.4", "GITEA__database__PASSWD", None),
        ("gitea/gitea", "GITEA__TOKEN", None),
        ("linuxserver/ffmpeg", "STREAM_KEY", None),
        ("linuxserver/sonarr", "PROFILE__KEY", None),
        ("paperlessngx/paperless-ngx:2.15", "PAPERLESS_DBPASS", "PAPERLESS_DBPASS_FILE"),
        ("paperlessngx/paperless-ngx:1.7", "PAPERLESS_DBPASS", None),
        ("paperlessngx/paperless-ngx", "PAPERLESS_FILES_KEY", None),
        ("nextcloud", "POSTGRES_PASSWORD", None),
    ],
)
def test_password_file_setting_is_chosen_only_for_container_images_that_support_it(
    image, variable, setting
):
    found = find_convention(image, variable)
    assert (found and found.setting.format(variable)) == setting


@pytest.mark.parametrize(
    ("domain", "path", "repository"),
    [
        (("docker", "io"), "postgres:17", "postgres"),
        (("any", "docker", "com"), "postgres", "postgres"),
        (("docker", "example", "com"), "app:1@sha256:00", "example/app"),
        (("registry", "example"), "mirror/library/postgres", "postgres"),
        (("registry", "example:5000"), "mirror/gitea/gitea", "gitea/gitea"),
        (("docker", "example"), "postgres", "docker.example/postgres"),
    ],
)
def test_image_repository_is_recognised_under_different_registries(domain, path, repository):
    assert repository_of(f"{'.'.join(domain)}/{path}") == repository


def test_secret_detection_distinguishes_likely_secrets_from_ordinary_settings():
    yes = [
        "SALT=changeme",
        "NEO4J_AUTH=neo4j/words",
        "ALERT=https://hooks.example/T1/a41c07be93d25f68",
        "DSN=https://qZxKvTmWpLrBnYcD@errors.example/4",
        "USERS=me:$2y$05$abc",
    ]
    no = [
        "AUTH=true",
        "PASSWORD_LENGTH=12",
        "COLLATION=utf8mb4_unicode_ci",
        "OPTIONS=-XX:+HeapDumpOnOutOfMemoryError",
        "URL=db://me:moved-to-strongroom@db",
        "command=serve --password=$PASSWORD",
    ]
    assert [line for line in (*yes, *no) if looks_secret(*line.split("=", 1))] == yes
