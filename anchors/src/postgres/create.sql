-- At a higher level, the count below would miss a table that was made during the wait for the lock.
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
DO $$
DECLARE
    place text := coalesce(nullif(convert_from(decode(':schema', 'hex'), 'UTF8'), ''), current_schema());
    target text;
    definition text;
    is_new_schema boolean;
    other text;
BEGIN
    -- The number spells "quorate".
    PERFORM pg_advisory_xact_lock(x'71756f72617465'::bigint);
    IF (SELECT count(*) FROM pg_catalog.pg_class
            WHERE relname = 'quorate_anchor' AND relpersistence <> 't') <> :tables THEN
        RETURN;
    END IF;
    -- A tool that generates migrations would drop a table in the service's own schema.
    IF NOT :is_named THEN
        place := 'quorate';
        IF EXISTS (SELECT FROM pg_catalog.pg_namespace n WHERE nspname = place
                AND (NOT has_schema_privilege(n.oid, 'CREATE') OR EXISTS (
                    SELECT FROM pg_catalog.pg_class
                    WHERE relnamespace = n.oid AND relname = 'quorate_anchor'))) THEN
            place := ('quorate_' || current_user)::name;
        END IF;
    END IF;
    IF place IS NULL THEN
        RAISE 'no schema of the search path exists: add schema=quorate to the address';
    END IF;
    target := quote_ident(place) || '.quorate_anchor';
    definition := 'CREATE TABLE ' || target || ' (name text, slot text, version uuid NOT NULL, '
        'content bytea NOT NULL, PRIMARY KEY (name, slot)'
        || CASE WHEN :is_sealed THEN ', CONSTRAINT :constraint CHECK (slot = ''record'' '
            'OR substring(content FOR 5) IN ('''', :prefixes))' ELSE '' END
        -- Writes would wait while the server tries to compress a whole save.
        || '); ALTER TABLE ' || target || ' ALTER content SET STORAGE EXTERNAL';

    -- CREATE SCHEMA IF NOT EXISTS needs the right to create one, also if the schema exists.
    is_new_schema := NOT EXISTS (SELECT FROM pg_catalog.pg_namespace WHERE nspname = place);
    IF is_new_schema THEN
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

    -- Default privileges would let other roles write the record, or read unencrypted values.
    FOR other IN SELECT DISTINCT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
            FROM pg_catalog.pg_class, aclexplode(relacl)
            WHERE oid = target::regclass AND grantee <> relowner LOOP
        EXECUTE 'REVOKE ALL ON ' || target || ' FROM ' || other;
    END LOOP;

    -- pg_dump fails at a table that it cannot read.
    IF :is_sealed THEN
        EXECUTE 'GRANT SELECT ON ' || target || ' TO PUBLIC';
        -- In a schema of the service, this right would open its functions too.
        IF is_new_schema
            OR (place ~ '^quorate(_|$)' AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend
                WHERE refobjid = quote_ident(place)::regnamespace AND objid <> target::regclass
                    AND refclassid = 'pg_catalog.pg_namespace'::regclass)) THEN
            EXECUTE format('GRANT USAGE ON SCHEMA %I TO PUBLIC', place);
        END IF;
        RETURN;
    END IF;

    -- The group has chosen plain text. A dump also fails for a role whose default privileges cover
    -- only other schemas. The client gets the level INFO whatever its settings are.
    FOR other IN SELECT DISTINCT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
            FROM pg_catalog.pg_default_acl, aclexplode(defaclacl)
            WHERE defaclobjtype = 'r' AND privilege_type = 'SELECT' AND grantee <> defaclrole
                AND (grantee = 0 OR NOT has_table_privilege(grantee, target, 'SELECT')) LOOP
        RAISE INFO 'the role % reads new tables by default, but not the anchor''s, which has all '
            'values in plain text. If it runs pg_dump, add %, or run: '
            'GRANT USAGE ON SCHEMA % TO %; GRANT SELECT ON % TO %',
            other, CASE WHEN place ~ '^quorate(_|$)' THEN '--exclude-schema=' || place
                ELSE '--exclude-table=' || quote_literal('*.quorate_anchor') END,
            quote_ident(place), other, target, other USING ERRCODE = 'QA001';
    END LOOP;
END $$
