"""What the name of a variable says about its rotation."""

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
def test_a_secret_is_a_key_unless_its_name_says_otherwise(name, source, kind):
    move = Move("web", "web", "/run", variables=(Variable(name, (Insert("secret"),), source),))
    assert [rotation.kind for rotation in list_rotations({}, [move])] == [kind]
