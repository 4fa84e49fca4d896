"""The SQL templates of the PostgreSQL hooks.

Role names are inserted without escaping, so they must have been validated first.
"""

import base64
import hashlib
import hmac
from typing import Final

_ROUNDS: Final = 4096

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
# Settings and the connection limit apply to the role that logs in, and are not inherited. Those
# that hold a list of quoted names must be passed element by element, as pg_dumpall does.
ADD_ROLE: Final = r"""DO $do$ DECLARE item record; literal text; BEGIN
  IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = '{role}') THEN
    CREATE ROLE "{role}" LOGIN IN ROLE "{account}";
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
    EXCEPTION WHEN dependent_objects_still_exist THEN NULL;
    END;
  END LOOP;
END $do$;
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
    key = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, _ROUNDS)
    stored = hashlib.sha256(hmac.digest(key, b"Client Key", "sha256")).digest()
    of_server = hmac.digest(key, b"Server Key", "sha256")
    first, second, third = (base64.b64encode(raw).decode() for raw in (salt, stored, of_server))
    return f"SCRAM-SHA-256${_ROUNDS}:{first}${second}:{third}"
