local parse = require "dqlite.util.connection_string".parse

describe("a connection string", function()
  for text, expected in pairs {
    ["a:1"] = { { "a:1" } },
    [" a:1 , b:2,,\tc:3 d:4,\n"] = { { "a:1", "b:2", "c:3", "d:4" } },
    ["a:1/,[fe80::1%10]:2/"] = { { "a:1", "[fe80::1%10]:2" } },
    ["/run/a@b,@c,d:1"] = { { "/run/a@b", "@c", "d:1" } },
    ["/run/a,b.sock"] = { { "/run/a,b.sock" } },
    ["/run/a,b@c"] = { { "/run/a,b@c" } },
    ["@app://a"] = { { "@app://a" } },
    ["dqlite://a:1"] = { { "a:1" } },
    ["dqlite://a:1,/"] = { { "a:1" } },
    [" DQLITE://a:1, [::1]:2/Shop/\n"] = { { "a:1", "[::1]:2" }, "Shop" },
    ["dqlite://[fe80::1%25lo]:1/a%20b%2f+%2541"] = { { "[fe80::1%lo]:1" }, "a b/+%41" },
    ["dqlite://%2Frun%2Fa%2Cb,%40c/shop"] = { { "/run/a,b", "@c" }, "shop" },
  } do
    it("can be " .. text, function() assert.same(expected, { parse(text) }) end)
  end

  for text, expected in pairs {
    [" , "] = "the address is empty",
    ["a,b:1"] = "'a': the port is missing",
    ["a:1,::1:2"] = "brackets",
    ["a:1/shop"] = "to name a database, write dqlite://",
    ["me:secret@a:1"] = "user name or password",
    ["dqlite://me:secret/?@a:1"] = "user name or password",
    ["postgres://me:secret@a:1/shop"] = "scheme 'postgres'",
    ["dqlite://a:1/shop?password=secret"] = "query string",
    ["dqlite://a:1#b"] = "fragment",
    ["dqlite://a:1,dqlite://b:2"] = "one URL",
    ["a:1,dqlite://b:2"] = "one URL",
    ["dqlite://a:1/shop,b:2"] = "only a database name",
    ["dqlite://a:1/shop/items"] = "only a database name",
    ["dqlite://a:1/100%"] = "a literal % as %25",
    ["dqlite://a%00:1"] = "control character",
    ["dqlite://a/shop"] = "the port is missing",
    ["dqlite:///run/socket"] = "%2F",
    ["dqlite://"] = "no address",
  } do
    it("cannot be " .. text, function()
      local list, err = parse(text)
      assert.same({ nil, "value" }, { list, err.kind })
      assert.matches(expected, err.message, 1, true)
      assert.is_nil(err.message:find "secret")
    end)
  end
end)
