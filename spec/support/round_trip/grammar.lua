--- The grammar of random histories. <rule> is replaced by one of the rule's alternatives; repeating
-- one makes it more likely. <Rule> keeps its first replacement until the end of the step. ";;"
-- separates the statements of a step. history.lua defines the rules that depend on the schema.
local grammar = {}

-- ---- names and values ----

grammar.awkward_name = {
  "pragma_page_count", "pragma_page_size", "pragma_table_list", "pragma_table_xinfo",
  "pragma_table_info", "pragma_user_version", "pragma_application_id", "pragma_index_list",
  "dbstat", "json_each", "tablesqlite_x", "sqlitex", "dqlite_part_0", "",
  'a "b', "it's", "two\nlines", "x; --", "%s ?1", "[é]`", "select", "main", "temp.t", "named",
  "t_content", "T_DATA", "t_stat", "t_docsize", "t_node", "\255",
}
grammar.suffix = { "content", "content", "content", "CONTENT", "docsize", "stat", "data", "node" }
grammar.column_name = { "c", "d", "e", "rowid", "OID", "_rowid_", '"x, ?"', '""', '"q""\n"',
  "[end]",
  "column1" }

grammar.small = { "1", "2", "3", "4", "5", "7", "12", "40" }
grammar.word = { "red", "green", "grey", "running", "runs", "Äpfel", "red green" }
grammar.words = { "'<word> <word>'", "'<word> <word> <word>'" }
grammar.literal = { "<small>", "<words>", "NULL", "''", "x''", "x'00ff'", "0", "-5", "2.0", "-0.0",
  "0.1", "9e999", "-9e999", "5e-324", "1.7976931348623157e308", "'7'", "'7.0'", "'it''s; --'",
  "-9223372036854775808", "9223372036854000001", "-9007199254740993", "'2020-01-01'" }
grammar.value = { "<small>", "<small>", "<words>", "<literal>", "<literal>", "<odd_value>" }
grammar.odd_value = { "'a' || char(0) || 'b'", "char(0)", "CAST(x'ff80c3' AS TEXT)",
  "'1' || char(0)", "zeroblob(5000)", "printf('%.5000c', 'x')", "CAST(x'efbbbf41' AS TEXT)" }
grammar.numbers = {
  "(WITH RECURSIVE n (i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 2 * <small>)"
    .. " SELECT i FROM n)",
}

-- ---- ordinary tables ----

grammar.type = { "", "", "", "INTEGER", "TEXT", "REAL", "BLOB", "NUMERIC", "ANY", "DATE",
  "BOOLEAN" }
grammar.conflict = { "", "", "ON CONFLICT REPLACE", "ON CONFLICT IGNORE", "ON CONFLICT ROLLBACK",
  "ON CONFLICT FAIL" }
grammar.action = { "", "ON DELETE CASCADE", "ON DELETE SET NULL ON UPDATE CASCADE",
  "ON DELETE RESTRICT", "DEFERRABLE INITIALLY DEFERRED" }
grammar.constraint = { "", "", "", "UNIQUE <conflict>", "NOT NULL <conflict> DEFAULT <literal>",
  "DEFAULT <literal>", 'DEFAULT "text"', "COLLATE NOCASE", "CHECK (a IS NOT <small>)",
  'CHECK (a IS NOT "text")', "REFERENCES <name> <action>" }
grammar.extra = { "<column_name> <type> <constraint>", "<column_name> <type> <constraint>",
  "<column_name> <type> AS (<expression>) <stored>" }
grammar.stored = { "STORED", "VIRTUAL" }
grammar.expression = { "length(a)", "a || 'x'", 'b || "text"', "typeof(b)", "coalesce(b, a)" }
grammar.key = { "<type>", "<type>", "INTEGER PRIMARY KEY <conflict>", "INTEGER PRIMARY KEY DESC",
  "INTEGER PRIMARY KEY AUTOINCREMENT", "INTEGER PRIMARY KEY AUTOINCREMENT", "<type> PRIMARY KEY" }
grammar.definition = {
  "(a <key>, b <type> <constraint>)", "(a <key>, b)", "(a <key>, b <type>, <extra>)",
  "(a <key>, b, schema, name, type, wr, hidden, page_count, user_version)", -- as in pragma_*
  "(<extra>, a <key>, b, <extra>)", "(a <key>, b ANY) STRICT", "<rare_definition>",
  "(a <type> PRIMARY KEY <conflict>, b <type>, <extra>) WITHOUT ROWID", "<rare_definition>",
  "(b <type> NOT NULL, a <type> PRIMARY KEY) WITHOUT ROWID", -- the key is last
}
grammar.rare_definition = {
  "(a <key>, b, rowid, oid, _rowid_)", "(a, b, rowid INTEGER PRIMARY KEY)",
  "(a INTEGER, b, PRIMARY KEY (a DESC))", "(a /* ; */, b -- )\n)", "AS SELECT * FROM <table>",
  "(a ANY, b TEXT, PRIMARY KEY (b DESC, a)) STRICT, WITHOUT ROWID",
  "(a <key>, <wide>, b NOT NULL CHECK (b <> 'wrong'))",
  "(a PRIMARY KEY, <wide>, b NOT NULL) WITHOUT ROWID",
}
grammar.fill = {
  "INSERT OR IGNORE INTO <Name> (a, b) VALUES (<small>, <value>), (<small>, <words>);;"
    .. "INSERT INTO <Name> (a, b) VALUES (<value>, <value>)",
  "INSERT OR IGNORE INTO <Name> (a, b) SELECT 3 * i, <words> || i FROM <numbers>",
  "INSERT INTO <Name> (_rowid_, a, b) VALUES (-3, -3, <value>), (90, 90, <value>)",
}
grammar.create_table = { "CREATE TABLE <Name> <definition>;;<fill>" }

-- ---- virtual tables ----

grammar.fts4_option = { "", "", ", tokenize=porter", ', prefix="2,3"', ", order=DESC",
  ", matchinfo=fts3", ", notindexed=a", ", languageid=c", ", tokenize=unicode61" }
grammar.fts5_option = { "", "", ", tokenize=porter", ", prefix='2 3'", ", columnsize=0",
  ", detail=none", ", detail=column", ", tokenize=trigram", ", c UNINDEXED" }
grammar.content = { "", "", ", content=''", ", content=<table>", ", content=<view>",
  ", content=<other>" }
grammar.full_text = { "fts3(a, b)", "fts4(a, b<content><fts4_option>)", "fts4(content=<table>)",
  "fts4(a, b<content><fts4_option>)", "fts5(a, b<content><fts5_option>)", "fts4(content=<view>)",
  "fts5(a, b<content><fts5_option>)", "fts5(a, b, content='', contentless_delete=1)",
  "fts5(b, content=<table>, content_rowid=a)" }
grammar.external = { "fts4(a, b, content=<Like_shadow><fts4_option>)",
  "fts4(content=<Like_shadow>)",
  "fts5(a, b, content=<Like_shadow><fts5_option>)" }
grammar.create_content = { "CREATE VIEW <Like_shadow> AS SELECT rowid, a, b FROM <table>",
  "CREATE TABLE <Like_shadow> (a <key>, b);;INSERT INTO <Like_shadow> VALUES (<small>, <words>)" }
grammar.rebuild = { "INSERT INTO <Name> (<Name>) VALUES ('rebuild')" }
grammar.create_virtual = {
  "CREATE VIRTUAL TABLE <Name> USING <full_text>;;<fill>;;<rebuild>",
  "CREATE VIRTUAL TABLE <Name> USING <full_text>;;<rebuild>;;<search_write>;;<search_write>",
  "CREATE VIRTUAL TABLE <Name> USING <full_text>;;<fill>;;<fill>;;<search_write>",
  "<create_content>;;CREATE VIRTUAL TABLE <Name> USING <external>;;<rebuild>",
  "CREATE VIRTUAL TABLE <Name> USING <external>;;<create_content>;;<rebuild>",
  "CREATE VIRTUAL TABLE <Name> USING <rtree>;;"
    .. "INSERT INTO <Name> (a, b) SELECT i / 3.0, i + <small> FROM <numbers>",
  "CREATE VIRTUAL TABLE <name> USING <reader>",
}
grammar.rtree = { "rtree(id, a, b)", "rtree_i32(id, a, b, c, d)", "rtree(id, a, b, +c)" }
grammar.reader = { "fts4aux(<fts>)", "fts5vocab(<fts>, row)", "fts5vocab(<fts>, instance)",
  "fts3tokenize(porter)" }
grammar.command = { "'optimize'", "'rebuild'", "'merge=10,2'", "'automerge=2'", "'delete-all'" }
grammar.setting = { "'merge', -10", "'automerge', 2", "'pgsz', 64", "'crisismerge', 2",
  "'rank', 'bm25(2.0, 5.0)'", "'secure-delete', 1", "'usermerge', 2" }
grammar.search_write = {
  "INSERT INTO <Fts> (rowid, a, b) VALUES (1<small><small>, <words>, <words>)",
  "INSERT INTO <Fts> (<Fts>) VALUES (<command>);;"
    .. "INSERT INTO <Fts> (<Fts>, rank) VALUES (<setting>)",
}

-- ---- indexes, views and triggers ----

grammar.event = { "INSERT", "INSERT", "UPDATE", "DELETE" }
grammar.effect = { "INSERT INTO <table> (b) VALUES (<value>)", 'UPDATE <table> SET b = "text"',
  "DELETE FROM <table> WHERE a = <small>", "INSERT INTO <fts> (b) VALUES (<words>)",
  "SELECT RAISE(ABORT, 'no; END')", "SELECT CASE WHEN 1 THEN 2 END FROM <other>" }
grammar.create_other = {
  "CREATE INDEX <name> ON <Table> (<column> DESC, <column> COLLATE NOCASE)",
  "CREATE UNIQUE INDEX <name> ON <Table> (<column>) WHERE <column> > <literal>",
  'CREATE INDEX <name> ON <table> (<expression>) /* ; */ WHERE b IS NOT "text"',
  "CREATE INDEX <name> ON <Shadow> (<shadow_column>)",
  "CREATE VIEW <Name> AS SELECT * FROM <other>",
  'CREATE VIEW <name> (rowid, a, b) AS SELECT rowid, "text", b FROM <table>',
  "CREATE VIEW <name> AS SELECT a, b FROM <table> UNION ALL SELECT <value>, <words>",
  "CREATE TRIGGER <name> AFTER <event> ON <table> BEGIN <effect>; END",
  "CREATE TRIGGER <name> BEFORE <event> ON <table> BEGIN <effect>; <effect>; END",
  "CREATE TRIGGER <name> INSTEAD OF <event> ON <view> BEGIN <effect>; END",
  "CREATE TABLE IF NOT EXISTS fixed_log (a);;"
    .. "CREATE TRIGGER <name> AFTER <event> ON <shadow>"
    .. " BEGIN INSERT INTO fixed_log VALUES (1); END",
}

-- ---- steps ----

grammar.alter = {
  "ALTER TABLE <table> ADD COLUMN <extra>", "ALTER TABLE <table> ADD COLUMN <extra>",
  "ALTER TABLE <Table> DROP COLUMN <column>",
  "ALTER TABLE <Table> RENAME <column> TO <column_name>",
  "ALTER TABLE <table> RENAME TO <name>", "ALTER TABLE <virtual> RENAME TO <name>",
  "DROP TABLE <table>", "DROP TABLE <table>", "DROP TABLE <virtual>", "DROP VIEW <view>",
  "DROP INDEX <index>", "DROP TRIGGER <trigger>",
}
grammar.write = {
  "INSERT INTO <Table> VALUES (<row>)", "REPLACE INTO <Table> VALUES (<row>), (<row>)",
  "INSERT INTO <table> (b) VALUES (<value>)", "INSERT INTO <view> (b) VALUES (<value>)",
  "UPDATE <Table> SET <column> = <value> WHERE a < <small>",
  "DELETE FROM <table> WHERE a > <small>",
  "DELETE FROM <table> WHERE a % 2", "DELETE FROM <virtual> WHERE rowid % 3 = 0", "<search_write>",
  "INSERT INTO <virtual> (a, b) VALUES (<small>, 50)", "<search_write>",
}
grammar.int32 = { "<small>", "-2147483648", "2147483647" }
grammar.special = {
  "ANALYZE", "ANALYZE <table>", "ANALYZE;;UPDATE sqlite_stat1 SET stat = '1000 <small>'",
  "PRAGMA user_version = <int32>", "PRAGMA application_id = <int32>",
  "UPDATE sqlite_sequence SET seq = <value>", "DELETE FROM sqlite_sequence WHERE rowid = 1",
  "INSERT INTO sqlite_sequence VALUES ('t', <small>)", "CREATE TABLE <like_shadow> (a, b)",
  "CREATE TABLE <Name> (a, b CHECK (b < 0));;PRAGMA ignore_check_constraints = ON;;<fill>;;"
    .. "PRAGMA ignore_check_constraints = OFF",
  "CREATE TABLE <Name> (a, b REFERENCES <table>);;PRAGMA foreign_keys = OFF;;<fill>;;"
    .. "PRAGMA foreign_keys = ON",
  "CREATE TABLE <Name> (a PRIMARY KEY, b REFERENCES <Other> <action>);;"
    .. "CREATE TABLE <Other> (a PRIMARY KEY, b REFERENCES <Name> <action>);;"
    .. "INSERT INTO <Name> VALUES (1, NULL);;INSERT INTO <Other> VALUES (2, 1);;"
    .. "UPDATE <Name> SET b = 2",
  -- After the largest rowid, SQLite picks random ones. No other step writes to a table fixed_*.
  "CREATE TABLE fixed_max (a <key>);;"
    .. "INSERT INTO fixed_max (rowid, a) VALUES (9223372036854775807, 9223372036854775807)",
}
grammar.step = { "<create_table>", "<create_table>", "<create_virtual>", "<create_virtual>",
  "<create_other>", "<create_other>", "<alter>", "<alter>", "<alter>", "<write>", "<write>",
  "<write>", "<special>", "<special>" }
-- These conditions hold today, but not once a life cycle has advanced the clock.
grammar.is_early = { "CURRENT_DATE < '2060'", "CURRENT_TIMESTAMP < '2060-01-01 12:00:00'" }
grammar.timed = {
  "CREATE TABLE <Name> (a <key>, b CHECK (<is_early>));;<fill>",
  "ALTER TABLE <table> ADD COLUMN <column_name> CHECK (<is_early>)",
  "CREATE VIEW <name> AS SELECT a, b FROM <table> WHERE date('now') < '2060'",
  "CREATE VIEW <Like_shadow> AS SELECT rowid, a, b FROM <table> WHERE <is_early>;;"
    .. "CREATE VIRTUAL TABLE <Name> USING <external>;;<rebuild>",
}
grammar.life_step = { "<step>", "<step>", "<step>", "<write>", "<search_write>", "<timed>" }
grammar.large = {
  "CREATE TABLE fixed_large AS SELECT zeroblob(2e6) AS a FROM (VALUES (1), (2), (3), (4))",
}

return grammar
