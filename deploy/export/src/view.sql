-- DuckDB views of a Flotilla export. Each query reads the files that exist when it starts.
-- They need DuckDB 1.3 or later. `flotilla export` writes this file again whenever it starts, and
-- before a line of JSON exceeds `maximum_object_size`: read it again if DuckDB reports that.
--
-- A column such as `key` is NULL unless its bytes are text. `key_bytes` always has them.

-- The records as the files have them. Just after files were merged, some occur twice.
CREATE OR REPLACE VIEW records AS
SELECT seq, time_ms, group_id, log_index, op, type, key, element, value, expires_ms,
    coalesce(encode(key), $DECODE(key_binary)) AS key_bytes,
    coalesce(encode(element), $DECODE(element_binary)) AS element_bytes,
    coalesce(encode(value), $DECODE(value_binary)) AS value_bytes
FROM $SOURCE;

-- Each record once.
CREATE OR REPLACE VIEW changes AS SELECT DISTINCT ON (seq) * FROM records;

-- The current state: a row for each element, and a row without one for each string and stream.
CREATE OR REPLACE VIEW state AS
WITH latest AS MATERIALIZED (
    -- The newest record of each element, of each key, of its expiry, and of each group's clear.
    SELECT DISTINCT ON (group_id, key_bytes, element_bytes, op = 'expire') *
    FROM records
    ORDER BY seq DESC
), live AS MATERIALIZED (
    SELECT k.* REPLACE (if(e.seq > k.seq, e.expires_ms, k.expires_ms) AS expires_ms)
    FROM (FROM latest WHERE op = 'set') k
    JOIN (FROM latest WHERE op = 'clear') c ON c.group_id = k.group_id AND c.seq < k.seq
    LEFT JOIN (FROM latest WHERE op = 'expire') e
        ON e.group_id = k.group_id AND e.key_bytes = k.key_bytes
), patches AS (
    SELECT key_bytes, value_bytes, TRY_CAST(element AS BIGINT) AS start,
        start + octet_length(value_bytes) AS stop
    FROM latest p SEMI JOIN live k ON k.key_bytes = p.key_bytes AND k.seq < p.seq
    WHERE op = 'patch'
), patched AS (
    -- Patches never overlap. The bytes around them are those of the `set` record.
    SELECT key_bytes, unhex(string_agg(
        hex(k.value_bytes[previous + 1:start]) || hex(p.value_bytes)
            || CASE WHEN is_last THEN hex(k.value_bytes[stop + 1:]) ELSE '' END,
        '' ORDER BY start)) AS bytes
    FROM (
        SELECT *, lag(stop, 1, 0) OVER by_key AS previous,
            lead(start) OVER by_key IS NULL AS is_last
        FROM patches
        WINDOW by_key AS (PARTITION BY key_bytes ORDER BY start)
    ) p JOIN live k USING (key_bytes)
    GROUP BY key_bytes
)
SELECT * FROM (
    SELECT key, type, element,
        CASE WHEN p.bytes IS NULL THEN value
            WHEN NOT regexp_matches(p.text, '[\x00-\x08\x0b\x0c\x0e-\x1f]') THEN p.text
        END AS value,
        expires_ms, NULL::BIGINT AS field_expires_ms,
        key_bytes, element_bytes, coalesce(p.bytes, value_bytes) AS value_bytes
    FROM live LEFT JOIN (SELECT *, TRY(decode(bytes)) AS text FROM patched) p USING (key_bytes)
    WHERE type IN ('string', 'stream')
    UNION ALL
    SELECT e.key, e.type, e.element, e.value, k.expires_ms, e.expires_ms,
        e.key_bytes, e.element_bytes, e.value_bytes
    FROM latest e JOIN live k ON k.key_bytes = e.key_bytes AND k.seq < e.seq
    WHERE e.op = 'put'
)
WHERE coalesce(least(expires_ms, field_expires_ms) > epoch_ms(now()), true);

CREATE OR REPLACE VIEW keys AS SELECT DISTINCT key, type, expires_ms, key_bytes FROM state;

CREATE OR REPLACE VIEW strings AS
SELECT key, value, expires_ms, key_bytes, value_bytes FROM state WHERE type = 'string';

CREATE OR REPLACE VIEW hashes AS
SELECT key, element AS field, value, expires_ms, field_expires_ms,
    key_bytes, element_bytes AS field_bytes, value_bytes
FROM state WHERE type = 'hash';

CREATE OR REPLACE VIEW lists AS
SELECT key, row_number() OVER (PARTITION BY key_bytes ORDER BY element_bytes) - 1 AS index, value,
    expires_ms, key_bytes, value_bytes
FROM state WHERE type = 'list';

CREATE OR REPLACE VIEW sets AS
SELECT key, element AS member, expires_ms, key_bytes, element_bytes AS member_bytes
FROM state WHERE type = 'set';

CREATE OR REPLACE VIEW zsets AS
SELECT key, element AS member, TRY_CAST(value AS DOUBLE) AS score, expires_ms,
    key_bytes, element_bytes AS member_bytes
FROM state WHERE type = 'zset';

-- A row for each field of each entry. `index` is the field's place in its entry.
CREATE OR REPLACE VIEW streams AS
WITH pairs AS (
    SELECT key, element AS id, expires_ms, key_bytes,
        unnest(entry) AS pair, generate_subscripts(entry, 1) - 1 AS index
    FROM (SELECT *, TRY_CAST(value AS JSON)::JSON[] AS entry FROM state WHERE type = 'stream')
)
SELECT key, id, split_part(id, '-', 1)::UBIGINT AS id_ms, split_part(id, '-', 2)::UBIGINT AS id_seq,
    index,
    CASE WHEN json_type(pair, '$[0]') = 'VARCHAR' THEN pair ->> '$[0]' END AS field,
    CASE WHEN json_type(pair, '$[1]') = 'VARCHAR' THEN pair ->> '$[1]' END AS value,
    expires_ms, key_bytes,
    coalesce(from_base64(pair ->> '$[0].base64'), encode(pair ->> '$[0]')) AS field_bytes,
    coalesce(from_base64(pair ->> '$[1].base64'), encode(pair ->> '$[1]')) AS value_bytes
FROM pairs;
