"""Tests how `compose adopt` chooses its rotation advice from a variable's name."""

import pytest

from strongroom.cluster.features.adopt.moves import Insert, Move, Variable
from strongroom.cluster.features.adopt.rotation import list_rotations


@pytest.mark.parametrize(
    ("name", "source", "kind"),
    [
        ("AIRFLOW__CORE__FERNET_KEY", "", "key"),
        ("GRAYLOG_PASSWORD_SECRET", "", "key"),
        ("MINIO_KMS_SECRET_KEY", "", "key"),
        ("S3_ENCRYPTION_KEY", "", "key"),
        ("RESTIC_PASSWORD", "", "key"),
        ("LOCKBOX_MASTER_KEY", "", "key"),
        ("SEED", "", "key"),
        ("APP_TOKEN", "ENCRYPTION_KEY", "key"),
        ("POSTGRES_PASSWORD", "DB_SECRET", "password"),
        ("WORDPRESS_NONCE_SALT", "", "restart"),
        ("WORDPRESS_AUTH_KEY", "", "restart"),
        ("AWS_SECRET_ACCESS_KEY", "", "unknown"),
        ("OIDC_CLIENT_SECRET", "", "unknown"),
        ("MAPS_API_KEY", "", "unknown"),
        ("SMTP_PASSWORD", "", "unknown"),
    ],
)
def test_advice_on_rotating_a_secret_depends_on_its_environment_variable_name(name, source, kind):
    move = Move("web", "web", "/run", variables=(Variable(name, (Insert("secret"),), source),))
    assert [rotation.kind for rotation in list_rotations({}, [move])] == [kind]
