-- At a higher level, the count below would miss a table that was made during the wait for the lock.
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
DO $$
DECLARE
    place text := coalesce(nullif(convert_from(decode(':schema', 'hex'), 'UTF8'), ''), current_schema());
    target text := quote_ident(place) || '.quorate_anchor';
    -- Writes would wait while the server tries to compress a whole save.
    definition text := 'CREATE TABLE ' || target || ' (name text, slot text, '
        'version uuid NOT NULL, content bytea NOT NULL, PRIMARY KEY (name, slot)); '
        'ALTER TABLE ' || target || ' ALTER content SET STORAGE EXTERNAL';
    other text;
BEGIN
    -- The number spells "quorate".
    PERFORM pg_advisory_xact_lock(x'71756f72617465'::bigint);
    IF (SELECT count(*) FROM pg_catalog.pg_class
            WHERE relname = 'quorate_anchor' AND relpersistence <> 't') <> :tables THEN
        RETURN;
    END IF;
    IF place IS NULL THEN
        RAISE 'no schema of the search path exists: add schema=quorate to the address';
    END IF;
    -- CREATE SCHEMA IF NOT EXISTS needs the right to create one, also if the schema exists.
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_namespace WHERE nspname = place) THEN
        BEGIN
            EXECUTE format('CREATE SCHEMA %I', place);
        EXCEPTION
            -- A migration has just created it.
            WHEN duplicate_schema OR unique_violation THEN NULL;
            WHEN insufficient_privilege THEN
                RAISE 'the schema % is missing, and the user may not create it. As the database''s '
                    'owner, run: CREATE SCHEMA % AUTHORIZATION %',
                    place, quote_ident(place), quote_ident(current_user);
        END;
        EXECUTE definition;
        definition := format('CREATE SCHEMA %I; %s', place, definition);
    ELSE
        EXECUTE definition;
    END IF;

    FOR other IN SELECT pubname FROM pg_catalog.pg_publication_tables
            WHERE schemaname = place AND tablename = 'quorate_anchor' LOOP
        RAISE 'the publication % would send the anchor''s new table to its subscribers, which stop '
            'at a table that they lack. Use another database, or run this first on each '
            'subscriber, and then here as the service''s user: %', other, definition;
    END LOOP;

    -- Default privileges would let other roles read all values in the backup.
    FOR other IN SELECT DISTINCT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
            FROM pg_catalog.pg_class, aclexplode(relacl)
            WHERE oid = target::regclass AND grantee <> relowner LOOP
        EXECUTE 'REVOKE ALL ON ' || target || ' FROM ' || other;
    END LOOP;

    -- pg_dump fails at a table that it cannot read. That also hits a role whose default privileges
    -- cover only other schemas. The client gets the level INFO whatever its settings are.
    FOR other IN SELECT DISTINCT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
            FROM pg_catalog.pg_default_acl, aclexplode(defaclacl)
            WHERE defaclobjtype = 'r' AND privilege_type = 'SELECT' AND grantee <> defaclrole
                AND (grantee = 0 OR NOT has_table_privilege(grantee, target, 'SELECT')) LOOP
        RAISE INFO 'the role % reads new tables by default, but not the anchor''s, which has all '
            'values. If it runs pg_dump, add --exclude-table=''*.quorate_anchor'', or run: '
            'GRANT USAGE ON SCHEMA % TO %; GRANT SELECT ON % TO %',
            other, quote_ident(place), other, target, other USING ERRCODE = 'QA001';
    END LOOP;
END $$
