-- Creates the tables for feed.lua. Triggers record every change of `items` in an outbox. They run
-- in the same transaction as the change, so `seq` follows the order of the commits.
--
-- A row that REPLACE removes fires no trigger, so write ON CONFLICT DO UPDATE instead.
require "db":script [[
  CREATE TABLE items (id INTEGER PRIMARY KEY, price INTEGER);
  CREATE TABLE outbox (seq INTEGER PRIMARY KEY AUTOINCREMENT, tag DEFAULT (hex(randomblob(8))),
    id, data); -- data is NULL for a deleted row
  CREATE TRIGGER items_insert AFTER INSERT ON items BEGIN
    INSERT INTO outbox (id, data) VALUES (new.id, json_object('price', new.price)); END;
  CREATE TRIGGER items_update AFTER UPDATE ON items BEGIN -- ids must not change
    INSERT INTO outbox (id, data) VALUES (new.id, json_object('price', new.price)); END;
  CREATE TRIGGER items_delete AFTER DELETE ON items BEGIN
    INSERT INTO outbox (id) VALUES (old.id); END]]
