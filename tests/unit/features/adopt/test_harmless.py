"""Tests which text around a password `compose adopt` flags as a possible second secret.

In the samples, `@@` stands for the password that is moved into Strongroom.
"""

import shlex

import pytest

from strongroom.cluster.features.adopt.credentials import Resolved
from strongroom.cluster.features.adopt.harmless import find_doubts
from strongroom.cluster.features.adopt.moves import Insert, Move, Variable


def parse_sample(written):
    first, *others = written.split("@@")
    return (first, *(part for other in others for part in (Insert("db"), other)))


def list_doubts(move, key, written="", **inputs):
    project = {"services": {"web": {"command": [written], "environment": {"X": written}}}}
    none = frozenset()
    return [
        *find_doubts(Resolved(project, project, inputs, none, "shop db", none, none), move, key)
    ]


def check_variable(written):
    return list_doubts(
        Move("web", "shop-web", "/run", variables=(Variable("X", parse_sample(written)),)), "X"
    )


def check_command(line, written="", **inputs):
    move = Move("web", "shop-web", "/run", command=tuple(map(parse_sample, shlex.split(line))))
    return list_doubts(move, "command", written, **inputs)


@pytest.mark.parametrize(
    "written",
    [
        "postgresql+psycopg2://airflow:@@@postgres:5432/airflow_2?sslmode=disable&timeout=10",
        "postgres://app:@@@ep-cool-123456.c9akciq32.example/Shop2?schema=public",
        "redis://:@@@cache:6379/0",
        "amqp://guest:@@@[::1]:5672/%2F",
        "mongodb://root:@@@m1:27017,m2:27017/wekan?authSource=admin&replicaSet=rs0&w=majority",
        "jdbc:mysql://db:3306/app?user=me&password=@@&useSSL=false&serverTimezone=Europe/Berlin",
        "mysql://me:@@@db/app?serverVersion=10.11.2-MariaDB&charset=utf8mb4",
        "gitea:@@@tcp(db:3306)/gitea?parseTime=true",
        "https://elastic:@@@search.example:9200/api/v2/",
        "smtp://me%40example.test:@@@mail.example:587",
        "Server=db,1433;Database=Orders;User Id=sa;Password=@@;TrustServerCertificate=True",
        "host=db port=5432 user=keycloak dbname=keycloak password=@@ sslmode=require",
        "-Xmx512m -XX:+UseG1GC -Dspring.datasource.password=@@ -Dfile.encoding=UTF-8",
        "--requirepass @@ --maxmemory 256mb --maxmemory-policy allkeys-lru",
        "neo4j/@@",
        "Bearer @@",
        "datasource:\n  driver: org.postgresql.Driver\n  password: @@\nauth:\n  on: no\n",
        "[database]\nhost = db\npassword = @@\n\n[paths]\ndata = /var/lib/app\n",
        '{"db": {"user": "wiki", "password": "@@", "pool": 5}}',
    ],
)
def test_ordinary_connection_settings_are_not_flagged_as_secrets(written):
    assert check_variable(written) == []


@pytest.mark.parametrize(
    ("written", "doubt"),
    [
        ("password: @@\nlogin: swordfish", "swordfish"),
        ("password: @@\nadmin: swordfish", "swordfish"),
        ("password: @@\npin: 4711", "4711"),
        ("password: @@\nsecret_id: swordfish", "swordfish"),
        ("password: @@\nencryption: Harbour-Lantern-71", "Harbour-Lantern-71"),
        ("password: @@\nkey: /9xQ/Zz+A", "/9xQ/Zz+A"),
        ("password: @@\nnotify: chat://qZxKvTmWpLrB7nYc/1", "qZxKvTmWpLrB7nYc"),
        ("password: @@\nkeys:\n  - swordfish", "swordfish"),
        ("password: @@\nsecret:\n  shop", "shop"),
        ("password: @@\nunseal: |\n  swordfish\n", "swordfish"),
        ("password: @@ # swordfish", "swordfish"),
        ("password: @@\nuser: admin:swordfish", "swordfish"),
        ("password: @@\nuser: admin/swordfish", "admin/swordfish"),
        ("password: @@\nname: qZxKvTmWpLrB7nYc", "qZxKvTmWpLrB7nYc"),
        ("password: @@\nblob: c3dvcmRmaXNo==\nport: 1", "c3dvcmRmaXNo"),
        ("password: @@\nblob: swordfish=\nport: 1", "swordfish"),
        ("<password>@@</password><admin>swordfish</admin>", "swordfish"),
        ("admin:@@,guest:swordfish", "swordfish"),
        ("admin:@@,user:swordfish", "swordfish"),
        ("db://me:@@@db/app?sig=abc", "abc"),
        ("db://me:@@@db/app?door=swordfish", "swordfish"),
        ("db://me:@@@db https://swordfish@errors.example/4", "swordfish"),
        ("https://me:@@@hooks.example/T1/a41c07be93d25f68", "a41c07be93d25f68"),
        ("https://me:@@@hooks.example/Harbour-Lantern-71", "Harbour-Lantern-71"),
        ("https://me:@@@hooks.example/a#swordfish", "swordfish"),
        ("Server=db;Password=@@;AccountKey=swordfish", "swordfish"),
    ],
)
def test_text_beside_a_password_in_a_variable_is_flagged_if_it_may_be_another_secret(
    written, doubt
):
    assert doubt in " ".join(check_variable(written))


@pytest.mark.parametrize(
    "line",
    [
        "redis-server --appendonly yes --save 60 1 --loglevel warning --requirepass @@",
        "sh -c 'exec valkey-server /etc/valkey/valkey.conf --requirepass \"@@\" --bind 0.0.0.0'",
        "CMD mysqladmin ping -h 127.0.0.1 -u root -p@@ --silent",
        "CMD-SHELL 'mysqladmin ping --password=\"$(cat /run/secrets/db-password)\" --silent'",
        "CMD healthcheck.sh --su-mysql --connect --innodb_initialized",
        "CMD-SHELL 'pg_isready -d ${POSTGRES_DB} -U $POSTGRES_USER -p 5432 || exit 1'",
        "CMD-SHELL 'redis-cli --no-auth-warning -a @@ ping | grep -q PONG'",
        "CMD-SHELL 'wget --no-verbose --tries=1 --spider http://localhost:3000/api/health'",
        "CMD-SHELL 'curl -fs -u elastic:@@ -H \"Content-Type: application/json\" localhost:9200'",
        "CMD mongosh --quiet --eval \"db.adminCommand('ping').ok\"",
        "CMD-SHELL 'celery --app airflow.executors.celery.app inspect ping -d celery@${HOSTNAME}'",
        "CMD node -e \"fetch('http://localhost/up').then(r => process.exit(r.ok ? 0 : 1))\"",
        "CMD-SHELL '/opt/mssql-tools18/bin/sqlcmd -C -S localhost -U sa -P @@ -Q \"SELECT 1\"'",
        "/usr/bin/tini -- docker-entrypoint.sh python3 manage.py runserver 0.0.0.0:8000",
        "bash -c 'bundle exec rails db:migrate && npm run start:prod'",
        "/usr/bin/tini -- wait-for-it elasticsearch:9200 -- /docker-entrypoint.sh",
        "mysqld --default-authentication-plugin=mysql_native_password --charset=utf8mb4",
        "serve --password @@ --admin 0.0.0.0:2019",
    ],
)
def test_ordinary_commands_are_not_flagged_as_secrets(line):
    assert check_command(line) == []


def check_script(script, written="", **inputs):
    return check_command(shlex.join(["CMD-SHELL", script]), written, **inputs)


HEALTHCHECKS = r"""
mysqladmin ping -p$MYSQL_ROOT_PASSWORD || exit 1
mysqladmin ping -h localhost -u"$MYSQL_USER" -p"${MYSQL_PASSWORD}" && echo healthy
mysqladmin --user=$MYSQL_USER --password=$MYSQL_PASSWORD --silent status
mysqladmin -uroot -p${MYSQL_ROOT_PASSWORD} ping
mysqladmin -u root -p"$(cat $MYSQL_ROOT_PASSWORD_FILE)" status
mysqladmin --password=`cat /run/secrets/db_password` status
mysql -h 127.0.0.1 -P 3306 -u root -p@@ --execute="SHOW DATABASES;"
mysql -P33060 --protocol=socket -p$mysqlPassword shop -e 'SELECT 1'
MYSQL_PWD=$(cat /run/secrets/root_password) mariadb-admin --skip-password status
PGPASSWORD=${POSTGRES_PASSWORD} psql -U postgres -l
PGPASSWORD="${POSTGRES_PASSWORD:?is missing}" psql --no-password orders --command 'SELECT 1'
pg_isready -U ${POSTGRES_USER:-postgres} -d auth || exit 1
psql -U login orders -Atc "SELECT COALESCE(SUM(checksum_failures), 0) FROM pg_stat_database"
psql postgres://$POSTGRES_USER:$POSTGRES_PASSWORD@localhost:5432/$POSTGRES_DB -c '\q'
redis-cli -a ${REDIS_PASSWORD} ping
redis-cli -a "${REDIS_PASSWORD:-}" --raw incr ping
redis-cli ${REDIS_PASSWORD:+-a "$REDIS_PASSWORD"} ping | grep PONG
REDISCLI_AUTH=$VALKEY_PASSWORD valkey-cli ping
[ "$(redis-cli --pass "$REDIS_PASSWORD" ping)" = PONG ]
mongosh -u $MONGO_USER -p $MONGO_PASSWORD --authenticationDatabase admin --quiet localhost/test
echo 'db.runCommand("ping").ok' | mongosh localhost:27017/test --quiet
mongosh admin --eval 'db.auth(process.env.MONGO_USER, process.env.MONGO_PASSWORD); quit(0)'
clickhouse-client --password ${CLICKHOUSE_PASSWORD} --query 'SELECT 1'
/opt/mssql-tools18/bin/sqlcmd -C -U sa -P "${MSSQL_SA_PASSWORD}" -Q 'SELECT 1' -b
cqlsh -u cassandra -p $CASSANDRA_PASSWORD --execute 'describe keyspaces'
cypher-shell -u neo4j -p ${NEO4J_PASSWORD} 'RETURN 1'
curl -u elastic:$ELASTIC_PASSWORD localhost:9200/_cluster/health?wait_for_status=yellow
curl -fs -H "Authorization: Bearer ${INFLUX_TOKEN}" http://localhost:8086/health
influxdb3 show databases --token $INFLUX_TOKEN
echo 'SELECT 1 FROM DUAL;' | sqlplus -s system/$ORACLE_PASSWORD@localhost/FREEPDB1
rabbitmq-diagnostics --quiet check_port_connectivity
kafka-broker-api-versions --bootstrap-server localhost:9092
celery -A project inspect ping
mkdir -p /var/Data && cockroach sql --insecure --execute='SELECT 1'
"""


@pytest.mark.parametrize("script", HEALTHCHECKS.strip().splitlines())
def test_common_database_healthchecks_are_not_flagged_as_secrets(script):
    assert check_script(script) == []


@pytest.mark.parametrize(
    ("script", "doubt"),
    [
        ("PGPASSWORD=swordfish psql -U $POSTGRES_USER", "swordfish"),
        ("PGPASSWORD=${POSTGRES_PASSWORD:-swordfish} psql", "swordfish"),
        ("echo ${DB_PASSWORD-swordfish}", "swordfish"),
        ("redis-cli -a ${OTHER:-swordfish} ping", "swordfish"),
        ("redis-cli -a '&swordfish' ping", "swordfish"),
        ("redis-cli -a sword$fish ping", "sword"),
        ("redis-cli -a $Zk3v9QpL2xWm7Rt5 ping", "$Zk3v9QpL2xWm7Rt5"),
        ("redis-cli -h $HOST auth swordfish", "swordfish"),
        ("redis-cli -a $REDIS_PASSWORD get Zk3v9QpL2xWm7Rt5", "Zk3v9QpL2xWm7Rt5"),
        ("redis-cli -a $REDIS_PASSWORD get xK9fT2qa", "xK9fT2qa"),
        ("mysql -p${OTHER:-swordfish}", "-pswordfish"),
        ("mysql -P 3306 --password 3306", "3306"),
        ("sqlcmd -U sa -P swordfish", "swordfish"),
        ("sqlcmd -U sa -P 1234ab", "1234ab"),
        ("sqlcmd -U sa -P 123456", "123456"),
        ("curl -u $USER:swordfish localhost", "swordfish"),
        ("curl -d password=swordfish localhost", "swordfish"),
        ("curl http://$HOST/?token=swordfish", "swordfish"),
        ("psql -c \"ALTER ROLE app PASSWORD 'swordfish'\"", "swordfish"),
        ("true; Zk3v9QpL2xWm7Rt5", "Zk3v9QpL2xWm7Rt5"),
        ("echo '$2y$10$N9qo8uLOickgx2ZMRZoMye'", "$2y$10$N9qo8uLOickgx2ZMRZoMye"),
    ],
)
def test_literal_password_in_a_shell_script_is_flagged(script, doubt):
    assert check_script(script) == [doubt]


def test_dotenv_value_with_a_dollar_sign_is_not_treated_as_a_shell_variable():
    assert check_script("serve $word", "${ADMIN}", ADMIN="$word") == ["$word"]


@pytest.mark.parametrize(
    ("line", "doubt"),
    [
        ("serve --password @@ --admin Harbour-Lantern-71", "Harbour-Lantern-71"),
        ("serve --password @@ correct-horse-battery", "correct-horse-battery"),
        ("serve --password @@ --admin hunter22", "hunter22"),
        ("serve --password @@ --admin Summer.2024", "Summer.2024"),
        ("serve --password @@ --admin harbour.lantern71", "harbour.lantern71"),
        ("serve --password @@ --auth swordfish", "swordfish"),
        ("serve --password @@ --admin swordfish", "swordfish"),
        ("sh -c 'ADMIN=swordfish serve --password @@'", "swordfish"),
        ("CMD redis-cli -a swordfish ping", "swordfish"),
        ("CMD mysqladmin -pswordfish ping", "-pswordfish"),
        ("CMD curl -u admin:swordfish localhost", "swordfish"),
        ("CMD curl -H 'Authorization: Basic swordfish' localhost", "swordfish"),
        ("CMD curl https://ping.example/5f1c2a9e-77b0-4c1d-9a55-0e3f6b8d2c41", "5f1c2a9e"),
    ],
)
def test_possible_secret_among_command_arguments_is_flagged(line, doubt):
    assert doubt in " ".join(check_command(line))


def test_literal_compared_with_a_password_variable_in_a_shell_command_is_flagged_as_a_secret():
    assert check_command("""sh -c 'echo "$API_TOKEN $QUEUE_PASSWORD"; exec sleep infinity'""") == []
    assert check_command("""sh -c 'test "$PASSWORD" = swordfish'""") == ["swordfish"]


def test_dotenv_value_in_a_container_command_is_flagged_unless_its_variable_name_is_harmless():
    assert check_command("serve @@ swordfish", "${ADMIN}", ADMIN="swordfish") == ["swordfish"]
    assert check_command("serve @@ swordfish", "${DB_NAME}", DB_NAME="swordfish") == []
