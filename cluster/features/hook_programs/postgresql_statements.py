"""The SQL templates of the PostgreSQL hooks.

Role names are inserted without escaping, so they must have been validated first.
"""

import base64
import hashlib
import hmac
import re
import stringprep
import unicodedata
from typing import Final

from strongroom.cluster.features.hook_programs.passwords import encode_password

ROLE_NAME: Final = re.compile(r"[\w.%:/@-]+", re.ASCII)
"""Matches the names that need no escaping. Check any name that the server has chosen."""
_ROUNDS: Final = 4096
_PROHIBITED: Final = (
    stringprep.in_table_a1,
    stringprep.in_table_c21_c22,
    stringprep.in_table_c3,
    stringprep.in_table_c4,
    stringprep.in_table_c5,
    stringprep.in_table_c6,
    stringprep.in_table_c7,
    stringprep.in_table_c8,
    stringprep.in_table_c9,
)
"""The characters that SASLprep does not allow (RFC 4013 §2.3 and §2.5)."""

BEGIN: Final = """BEGIN;
SELECT pg_advisory_xact_lock(hashtext('strongroom'));
"""
# Only a superuser can see whether a role has a password.
INSPECT: Final = """SELECT '@account', rolcanlogin, coalesce(rolvaliduntil < now(), false)
  FROM pg_roles WHERE rolname = '{account}';
SELECT '@database', datname FROM pg_database JOIN pg_roles ON pg_roles.oid = datdba
  WHERE rolname = '{account}' AND datallowconn AND NOT datistemplate AND datname !~ '[[:cntrl:]]'
  ORDER BY pg_database.oid LIMIT 1;
SELECT '@version', rolname FROM pg_roles WHERE rolcanlogin AND rolvaliduntil > now()
  AND shobj_description(oid, 'pg_authid') = 'a version of {account}, by strongroom' ORDER BY oid;
SELECT '@sessions', usename, count(*) FROM pg_stat_activity
  WHERE usename IS NOT NULL AND datname IS NOT NULL AND pid <> pg_backend_pid() GROUP BY usename;
SELECT has_table_privilege('pg_authid', 'SELECT') AS sees_passwords \\gset
\\if :sees_passwords
SELECT '@no-password' FROM pg_authid WHERE rolname = '{account}' AND rolpassword IS NULL;
\\endif
"""
# What the hook's user lacks to change the account and its versions' roles. Since PostgreSQL 16,
# CREATEROLE covers only the roles on which the user has ADMIN OPTION. It gets that on the roles
# that it creates, but pg_upgrade does not add it to those from an earlier release.
LACKING: Final = """SELECT current_setting('server_version_num')::int >= 160000 AS is_16 \\gset
SELECT '@attribute', CASE
    WHEN account.rolsuper OR (account.rolreplication AND NOT :'is_16') THEN 'SUPERUSER'
    ELSE concat_ws(' ', CASE WHEN NOT hook.rolcreaterole THEN 'CREATEROLE' END,
      CASE WHEN account.rolreplication AND NOT hook.rolreplication AND {creates_roles}
        THEN 'REPLICATION' END)
  END FROM pg_roles AS account, pg_roles AS hook
  WHERE account.rolname = '{account}' AND hook.rolname = current_user AND NOT hook.rolsuper;
SELECT '@admin', rolname FROM pg_roles WHERE NOT pg_has_role(oid, 'MEMBER WITH ADMIN OPTION')
  AND (rolname = '{account}' OR (:'is_16' AND rolvaliduntil > now()
    AND shobj_description(oid, 'pg_authid') = 'a version of {account}, by strongroom'))
  ORDER BY rolname;
"""
# Settings, REPLICATION and the connection limit apply to the role that logs in, and are not
# inherited. A setting that holds a list of quoted names must be passed element by element, as
# pg_dumpall does.
ADD_ROLE: Final = r"""DO $do$ DECLARE item record; literal text; BEGIN
  IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = '{role}') THEN
    CREATE ROLE "{role}" LOGIN IN ROLE "{account}";
  END IF;
  IF (SELECT rolreplication FROM pg_roles WHERE rolname = '{account}') THEN
    ALTER ROLE "{role}" REPLICATION;
  END IF;
  ALTER ROLE "{role}" SET role = "{account}";
  EXECUTE format('ALTER ROLE %I CONNECTION LIMIT %s VALID UNTIL %L', '{role}',
    (SELECT rolconnlimit FROM pg_roles WHERE rolname = '{account}'), {valid_until});
  FOR item IN SELECT datname, split_part(entry, '=', 1) AS name,
      substr(entry, strpos(entry, '=') + 1) AS value
    FROM pg_db_role_setting LEFT JOIN pg_database ON pg_database.oid = setdatabase,
      unnest(setconfig) AS entry
    WHERE setrole = (SELECT oid FROM pg_roles WHERE rolname = '{account}')
  LOOP
    literal := quote_literal(item.value);
    IF lower(item.name) IN ('search_path', 'temp_tablespaces', 'session_preload_libraries',
        'local_preload_libraries') THEN
      SELECT coalesce(string_agg(
          quote_literal(coalesce(replace(part[1], '""', '"'), lower(part[2]))), ', ' ORDER BY place
        ), quote_literal('')) INTO literal
        FROM regexp_matches(item.value, '"((?:[^"]|"")*)"|([^",[:space:]]+)', 'g')
        WITH ORDINALITY AS parts(part, place);
    END IF;
    BEGIN
      EXECUTE format('ALTER ROLE %I %s SET %I = %s', '{role}',
        'IN DATABASE ' || quote_ident(item.datname), item.name, literal);
    EXCEPTION WHEN insufficient_privilege THEN
      RAISE USING ERRCODE = 'SR001', MESSAGE = item.name;
    END;
  END LOOP;
END $do$;
ALTER ROLE "{role}" PASSWORD '{verifier}';
COMMENT ON ROLE "{role}" IS 'a version of {account}, by strongroom';
"""
# Only roles with our comment are changed: a value that was typed can name another one. A role with
# open sessions stays until a later rotation, as these would fail without it.
REMOVE_ROLE: Final = """DO $do$ DECLARE unused name; BEGIN
  IF EXISTS (SELECT FROM pg_roles WHERE rolname = '{role}'
    AND shobj_description(oid, 'pg_authid') = 'a version of {account}, by strongroom') THEN
    ALTER ROLE "{role}" PASSWORD NULL VALID UNTIL '-infinity';
  END IF;
  FOR unused IN SELECT rolname FROM pg_roles WHERE rolvaliduntil = '-infinity'
    AND shobj_description(oid, 'pg_authid') = 'a version of {account}, by strongroom'
    AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE usesysid = pg_roles.oid)
  LOOP
    BEGIN
      EXECUTE format('DROP ROLE %I', unused);
    EXCEPTION WHEN dependent_objects_still_exist OR insufficient_privilege THEN NULL;
    END;
  END LOOP;
END $do$;
"""
TRY_OUT: Final = """SAVEPOINT trial;
{statements}ROLLBACK TO SAVEPOINT trial;
"""
DROP_ROLE: Final = """DROP ROLE IF EXISTS "{role}";
"""
SET_PASSWORD: Final = """ALTER ROLE "{account}" PASSWORD '{verifier}';
"""  # noqa: S105  # a statement, not a password


def make_verifier(password: str, operation: str, version: int) -> str:
    """Hash `password` into the form that PostgreSQL stores: a SCRAM-SHA-256 verifier.

    The salt is derived from the random id in `operation` and the secret's `version` number. That is
    safe because a salt must be unique, but need not be secret. Source: RFC 5803.
    """
    salt = hashlib.sha256(f"{operation}/{version}".encode()).digest()[:16]
    key = hashlib.pbkdf2_hmac("sha256", encode_password(_normalise(password)), salt, _ROUNDS)
    stored = hashlib.sha256(hmac.digest(key, b"Client Key", "sha256")).digest()
    of_server = hmac.digest(key, b"Server Key", "sha256")
    first, second, third = (base64.b64encode(raw).decode() for raw in (salt, stored, of_server))
    return f"SCRAM-SHA-256${_ROUNDS}:{first}${second}:{third}"


def _normalise(password: str) -> str:
    """Apply SASLprep (RFC 4013) as PostgreSQL and its clients do before they hash a password.

    They use a password as it is if SASLprep rejects it, and look for the reasons to reject it
    before the Unicode normalisation, not after.
    """
    spaced = (" " if stringprep.in_table_c12(part) else part for part in password)
    mapped = "".join(part for part in spaced if not stringprep.in_table_b1(part))
    if not mapped or any(is_in(part) for part in mapped for is_in in _PROHIBITED):
        return password
    if any(map(stringprep.in_table_d1, mapped)) and (
        any(map(stringprep.in_table_d2, mapped))
        or not (stringprep.in_table_d1(mapped[0]) and stringprep.in_table_d1(mapped[-1]))
    ):
        return password  # it mixes the directions of writing
    return unicodedata.normalize("NFKC", mapped)
