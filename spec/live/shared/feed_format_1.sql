-- Feeds as 5.0.0 stores them (docs/internals/feeds.md). Never change this file.
CREATE TABLE t (x TEXT NOT NULL, y INTEGER NOT NULL, v, PRIMARY KEY (x, y)) WITHOUT ROWID;
INSERT INTO t VALUES ('a', 1, 'changed'), ('b', 1, 'old'), ('c', 7, 'new');

CREATE TABLE dqlite_feeds (name TEXT PRIMARY KEY, tables TEXT NOT NULL,
  batch REAL, position INTEGER, copied INTEGER, k1, k2, k3, k4, k5, k6, k7, k8) WITHOUT ROWID;
INSERT INTO dqlite_feeds (name, tables, batch, position, copied, k1, k2) VALUES
  ('behind', '["t"]', 0.125, 27, 1, NULL, NULL),
  ('copying', '["t"]', 0.25, 81, 0, 'a', 1),
  ('doubtful', '["t"]', 0.375, 81, 1, NULL, NULL),
  ('overrun', '["t"]', 0.5, NULL, 1, NULL, NULL);

CREATE TABLE dqlite_feed_batches (id INTEGER PRIMARY KEY, feed TEXT NOT NULL,
  batch REAL, expires REAL, op TEXT, tbl TEXT, k1, k2, k3, k4, k5, k6, k7, k8);
INSERT INTO dqlite_feed_batches (id, feed, batch, expires, op, tbl, k1, k2) VALUES
  (1, 'behind', 0.125, 0, NULL, 't', 'a', 1),
  (2, 'doubtful', 0.625, 1798761600, NULL, 't', 'b', 1);

CREATE TABLE dqlite_feed_log (seq INTEGER PRIMARY KEY, tbl TEXT, k1, k2, k3, k4, k5, k6, k7, k8);
INSERT INTO dqlite_feed_log (seq, tbl, k1, k2) VALUES
  (27, 't', 'a', 1), (54, 't', 'a', 2), (81, 't', 'c', 7);

CREATE TRIGGER "dqlite_feed 1" AFTER INSERT ON dqlite_feed_log
WHEN new.seq - 4000000 > (SELECT seq FROM dqlite_feed_log ORDER BY seq) BEGIN
  UPDATE dqlite_feeds SET position = NULL WHERE position < new.seq - 3750000;
  DELETE FROM dqlite_feed_log WHERE seq < new.seq - 3750000;
END;
CREATE TRIGGER "dqlite_feed 2" BEFORE UPDATE ON "t" BEGIN
  INSERT INTO dqlite_feed_log (seq, tbl, k1, k2)
  VALUES ((SELECT seq FROM dqlite_feed_log ORDER BY seq DESC) + 25
    + length(CAST(new."x" AS BLOB)) + length(CAST(new."y" AS BLOB)), 't', new."x", new."y");
END;
CREATE TRIGGER "dqlite_feed 3" BEFORE UPDATE ON "t"
WHEN (new."x" COLLATE BINARY, new."y" COLLATE BINARY) IS NOT (SELECT old."x", old."y") BEGIN
  INSERT INTO dqlite_feed_log (seq, tbl, k1, k2)
  VALUES ((SELECT seq FROM dqlite_feed_log ORDER BY seq DESC) + 25
    + length(CAST(old."x" AS BLOB)) + length(CAST(old."y" AS BLOB)), 't', old."x", old."y");
END;
CREATE TRIGGER "dqlite_feed 4" BEFORE DELETE ON "t" BEGIN
  INSERT INTO dqlite_feed_log (seq, tbl, k1, k2)
  VALUES ((SELECT seq FROM dqlite_feed_log ORDER BY seq DESC) + 25
    + length(CAST(old."x" AS BLOB)) + length(CAST(old."y" AS BLOB)), 't', old."x", old."y");
END;
CREATE TRIGGER "dqlite_feed 5" AFTER INSERT ON "t" BEGIN
  INSERT INTO dqlite_feed_log (seq, tbl, k1, k2)
  VALUES ((SELECT seq FROM dqlite_feed_log ORDER BY seq DESC) + 25
    + length(CAST(new."x" AS BLOB)) + length(CAST(new."y" AS BLOB)), 't', new."x", new."y");
END;
CREATE TRIGGER "dqlite_feed 6" AFTER UPDATE ON "t"
WHEN (new."x" COLLATE BINARY, new."y" COLLATE BINARY) IS NOT (SELECT old."x", old."y")
  AND (SELECT k1 = new."x" AND k2 = new."y" AND tbl = 't' FROM dqlite_feed_log ORDER BY seq DESC)
    IS NOT 1 BEGIN
  INSERT INTO dqlite_feed_log (seq, tbl, k1, k2)
  VALUES ((SELECT seq FROM dqlite_feed_log ORDER BY seq DESC) + 25
    + length(CAST(new."x" AS BLOB)) + length(CAST(new."y" AS BLOB)), 't', new."x", new."y");
END;

CREATE TABLE dqlite_feed_meta (format INTEGER NOT NULL,
  schema_version INTEGER, generation INTEGER);
INSERT INTO dqlite_feed_meta SELECT 1, schema_version, 0 FROM pragma_schema_version;
