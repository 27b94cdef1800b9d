-- Dictionaries, watches, and the storage for lua-resty-session and lua-resty-acme, under nginx.
local cluster = require "spec.support.cluster"
local dqlite = require "dqlite"
local eventually = require "spec.support.eventually"
local nginx = require "spec.support.nginx"
local nginx_cluster = require "spec.nginx.nginx_cluster"

-- lua-resty-session is the real one if it is installed for LuaJIT, otherwise a stand-in.
local SESSIONS = [[
  local encode, session = require "ngx.base64".encode_base64url, require "resty.session"
  local pool = assert(require "dqlite".create_pool(require "spec_where",
    { timeout = require "spec.support.watchdog".SECONDS }))
  local function conf()
    return { secret = "secret", storage = "resty.dqlite.session", store_metadata = true,
      ["resty.dqlite.session"] = { pool = pool }, stale_ttl = 1,
      rolling_timeout = tonumber(ngx.var.arg_ttl) }
  end
  return function()
    if ngx.var.arg_login then
      local new = session.new(conf())
      new:set_subject(ngx.var.arg_login)
      return assert(new:save())
    end
    local current, err, exists = session.start(conf())
    if not exists then return ngx.print "nobody" end
    assert(not err, err)
    local subject = current:get_subject()
    if ngx.var.arg_renew then assert(current:save()) end
    if ngx.var.arg_everywhere then
      local storage = current.storage
      local all = storage:read_metadata("session", encode "default", encode(subject), ngx.time())
      for key in pairs(all) do assert(storage:delete("session", key)) end
    end
    ngx.print(subject)
  end]]

-- Returns all of its arguments as one string, so that their number counts, too.
local SHOWN = [[
  return function(...)
    local words = {}
    for i = 1, select("#", ...) do words[i] = tostring((select(i, ...))) end
    return table.concat(words, " ")
  end]]

-- Makes random calls of a dictionary and of ngx.shared.DICT, and returns where they differ.
local COMPARE = [[
  local shown, model = require "spec_shown", ngx.shared.model
  local keys = { "a", "b", 7, "7", 1.5, true, false, "a\0", "\255", "", ("k"):rep(65536), n = 12 }
  local values = { 1, 2.5, -2 ^ 53, 1e300, "x", "5", "", "\0", true, false, {}, print, ngx.null,
    1LL, n = 15 }
  local function any(list) return list[math.random(list.n or #list)] end
  local function key() return any(keys) end
  local function ttl() return any { 0, 1000, 4999.5, -1, n = 6 } end
  local function store()
    return key(), any(values), ttl(), any { 0, 9, -1, 2.5, -2.5, 2 ^ 31 - 1, false, n = 9 }
  end
  local function count() return any { 0, 1, 2, -1, 0.5, 1.5, "2", 1024 } end
  local calls = { set = store, add = store, replace = store, get = key, get_stale = key, ttl = key,
    delete = key, get_keys = count, flush_expired = count,
    expire = function() return key(), any { 0, 3000, "2000", -1, false, n = 6 } end,
    incr = function()
      return key(), any { 1, -0.5, "2" }, any { 10, "3", "x", {}, false, n = 8 },
        any { 0, 1000, "2000", -1, "x", n = 12 }
    end }
  local names = {}
  for name in pairs(calls) do names[#names + 1] = name end
  table.sort(names)

  local function outcome(name, limit, ok, ...)
    if not ok then return "raises " .. (...):gsub("^.*:%d+: ", "") end
    local first, n = ..., select("#", ...)
    if name == "get_keys" then -- in no particular order
      table.sort(first)
      first = limit == 0 and table.concat(first, ",") or #first
    end
    if name == "ttl" and first then first = math.ceil(first / 1000) end
    return shown(n, type(first), first, select(2, ...))
  end

  -- nginx frees an expired entry at the next call, so only one call can be compared.
  local function expire(dict)
    dict:set("a", 5, 0.001, 3)
    ngx.sleep(0.01)
  end

  return function(ours, seed)
    local differences = {}
    local function compare(name, is_expired, ...)
      local outcomes = {}
      for i, dict in ipairs { model, ours } do
        if is_expired then expire(dict) end
        outcomes[i] = outcome(name, ..., pcall(dict[name], dict, ...))
      end
      if outcomes[1] ~= outcomes[2] then
        differences[("%s: %s, not %s"):format(name, outcomes[2], outcomes[1])] = true
      end
    end
    local function flush() model:flush_all() model:flush_expired() assert(ours:flush_all()) end
    math.randomseed(seed)
    for i = 0, 1499 do
      if i % 100 == 0 then flush() end
      local name = any(names)
      compare(name, false, calls[name]())
    end
    for _, call in ipairs { { "get", "a" }, { "get_stale", "a" }, { "add", "a", 1 },
      { "replace", "a", 1 }, { "incr", "a", 1 }, { "incr", "a", 1, 1 }, { "delete", "a" },
      { "get_keys", 0 }, { "flush_expired", 0 } } do
      flush()
      compare(call[1], true, unpack(call, 2))
      compare("get", false, "a")
    end
    return differences
  end]]

describe("what programs share", function()
  local three, server, inside, conn

  setup(function()
    three = cluster.start { latency = nginx_cluster.STEADY }
    server = nginx_cluster.start_inside(three, {
      http = "lua_shared_dict model 1m;",
      lua = { spec_sessions = SESSIONS, spec_shown = SHOWN, spec_compare = COMPARE },
      locations = { ["/session"] = "require 'spec_sessions'()" },
    })
    inside = nginx_cluster.inside(server)
    conn = assert(dqlite.create_pool(three:addresses()))
  end)
  teardown(function()
    conn:close(0)
    nginx_cluster.stop_all()
  end)

  for seed, opts in ipairs { "nil", "{ max_age = 60 }", "{ idempotent = true }" } do
    it("a dictionary has the results and errors of ngx.shared.DICT, with options " .. opts,
      function()
        assert.same({}, inside(("return require 'spec_compare'(pool:dict('model%d', %s), %d)")
          :format(seed, opts, seed)))
      end)
  end

  it("a dictionary differs from ngx.shared.DICT as the handbook says", function()
    assert.same({ "true", "nil bad value type", "1 nil true", "nil not found", "nil not found",
      "true nil false", "1 4294967295" }, inside [[
      local dict, shown = pool:dict "differences", require "spec_shown"
      assert(dict:set("expired", 1, 0.0001))
      local nan = shown(dict:set("nan", 0 / 0))
      while dict:get "expired" do ngx.sleep(0.001) end
      local list = { "", nan, shown(dict:get_stale "expired"), shown(dict:ttl "expired"),
        shown(dict:expire("expired", 9)), shown(dict:set("a", 1, "900", 2 ^ 32 - 1)),
        shown(dict:get "a") }
      list[1] = shown(dict:flush_all())
      return list]])
  end)

  local function login(name, query)
    local answer = assert(server:get(("/session?login=%s&%s"):format(name, query or "")))
    assert.equal(200, answer.status)
    return { cookie = answer.headers["set-cookie"]:match "^[^;]*", query = query or "" }
  end

  -- Returns who the user is, and takes a new cookie as a browser does.
  local function visit(user, query)
    local answer = assert(server:get("/session?" .. (query or user.query),
      { headers = { Cookie = user.cookie } }))
    assert.equal(200, answer.status)
    user.cookie = (answer.headers["set-cookie"] or user.cookie):match "^[^;]*"
    return answer.body
  end

  it("a session that is read is not written", function()
    local user = login "reader"
    local before = conn:fetchall "SELECT * FROM dqlite_dict"
    for _ = 1, 20 do assert.equal("reader", visit(user)) end
    assert.same(before, conn:fetchall "SELECT * FROM dqlite_dict")
  end)

  it("sessions are renewed, expire and end everywhere while leaders are killed", function()
    local active, idle, other = login "mei", login("idle", "ttl=1"), login "other"
    local first, phone = { cookie = active.cookie, query = "" }, login "mei"
    for _ = 1, 2 do
      local pending, leader = {}, three:settle()
      for i = 1, 8 do pending[i] = assert(server:send { path = "/session?login=user" .. i }) end
      leader:kill()
      assert.equal("mei", visit(active, "renew=1"))
      for _, request in ipairs(pending) do assert.equal(200, assert(request:read()).status) end
      leader:restart()
    end
    assert.not_equal(first.cookie, active.cookie)
    eventually("the old key has ended", function() return visit(first) == "nobody" end)
    eventually("the idle one has ended", function() return visit(idle, "ttl=3600") == "nobody" end)
    assert.equal("mei", visit(active))
    three:settle():kill()
    assert.equal("mei", visit(phone, "everywhere=1"))
    assert.same({ "nobody", "nobody", "other" }, { visit(phone), visit(active), visit(other) })
  end)

  it("the storage of sessions lists those of a user that are alive", function()
    assert.same({ a = 7000, renewed = 1500, new = 7000 }, inside [[
      local storage = require "resty.dqlite.session".new { pool = pool }
      local metadata = { audiences = { "x", "y" }, subjects = { "jo", "a\0b" } }
      for key, ttl in pairs { a = 6000, renewed = 6000, deleted = 6000, expired = 0 } do
        assert(storage:set("c", key, "v", ttl, 0, nil, nil, metadata))
      end
      assert(storage:set("other cookie", "b", "v", 6000, 0, nil, nil, metadata))
      assert(storage:set("c", "new", "v", 6000, 0, "renewed", 500, metadata))
      assert(storage:delete("c", "deleted"))
      assert(not next(storage:read_metadata("c", "x", "a\0b", 0)))
      local found = storage:read_metadata("c", "y", "a\0b", 1000)
      for key, time in pairs(found) do found[key] = math.ceil(time / 500) * 500 end
      return found]])
    assert.matches("needs { pool", inside "return raises(require 'resty.dqlite.session'.new, pool)")
  end)

  it("the storage of certificates has the interface of lua-resty-acme", function()
    assert.equal("nil exists nil pem nil 5 domain:a 2 nil nil string", inside [[
      local acme, list = require "resty.dqlite.acme", {}
      local storage = assert(acme.new { pool = pool })
      local function note(value) list[#list + 1] = tostring(value) end
      note(storage:set("domain:a", "pem"))
      note(storage:add("domain:a", "other"))
      note(storage:add("lock", 1, 0.001))
      note(storage:get "domain:a")
      ngx.sleep(0.01)
      note(storage:add("lock", 4))
      note(storage:get "lock" + 1)
      note(table.concat(storage:list "domain:", " "))
      note(#storage:list())
      note(storage:delete "domain:a")
      note(storage:get "domain:a")
      note(type(select(2, acme.new {})))
      return table.concat(list, " ")]])
  end)

  -- The first timer of a worker has sockets of its own, which the second one cannot use.
  it("watches in timers see changes, and let their worker end", function()
    assert(conn:script "CREATE TABLE t (a); INSERT INTO t VALUES (1)")
    local watching = nginx.start(nginx_cluster.options(three, { workers = 1, http = [[
      init_worker_by_lua_block {
        local pool = assert(require "dqlite".create_pool(require "spec_where"))
        for i = 1, 2 do
          ngx.timer.at((i - 1) / 10, function()
            for rows in pool:watch("SELECT a FROM t", {}, { interval = 0.05 }) do
              ngx.log(ngx.WARN, "watch ", i, " has ", rows[1].a)
            end
            ngx.log(ngx.WARN, "watch ", i, " has ended")
          end)
        end
      }]] }))
    for value = 1, 3 do
      assert(conn:execute("UPDATE t SET a = ?", value))
      for i = 1, 2 do watching:await_log(("watch %d has %d"):format(i, value)) end
    end
    watching:quit()
    watching:await_end()
    for i = 1, 2 do assert.matches(("watch %d has ended"):format(i), watching:log()) end
    assert.matches('%[notice%][^\n]*"SELECT a FROM t" has ended: the worker is shutting down',
      watching:log())
  end)

  it("the error log says why a watch has ended", function()
    assert.equal("sql", inside [[
      local own = assert(dqlite.create_pool(where))
      for _ in own:watch "SELECT 'closed'" do own:close() end
      return select(2, pcall(pool:watch "SELECT * FROM missing")).kind]])
    assert.matches("%[warn%][^\n]*\"SELECT 'closed'\" has ended: its pool was closed", server:log())
    assert.matches('%[error%][^\n]*"SELECT %* FROM missing" has ended: sql: no such table: missing',
      server:log())
  end)
end)
