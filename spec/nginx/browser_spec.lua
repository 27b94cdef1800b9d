-- The page of examples/openresty in Chromium, as `make demo-nginx` serves it.
-- Tags: #chromium

local browser = require "spec.support.browser"
local demo = require "spec.nginx.demo"
local dqlite = require "dqlite"
local subprocess = require "spec.support.subprocess"

if subprocess.output_of "command -v chromedriver" == "" then
  return pending "the page of the inventory: chromedriver is not installed"
end

local WIDE = { width = 1280, height = 800 }
local NARROW = { width = 360, height = 740 }

describe("the page of the inventory", function()
  local inventory, page

  setup(function()
    browser.start()
    inventory = demo.start()
    page = browser.open(inventory.url, WIDE)
  end)
  teardown(function()
    browser.stop()
    demo.stop_all()
  end)
  after_each(function()
    assert.same({}, page:complaints())
  end)

  local requests = 0

  -- Another user adds an item.
  local function add(fields)
    requests = requests + 1
    fields.request, fields.count = ("what-another-user-adds-%d"):format(requests), fields.count or 1
    local status, added = inventory:call("POST", "/api/items", fields)
    assert.equal(201, status)
    return added
  end

  local function find(name)
    local _, list = inventory:call("GET", "/api/items")
    for _, item in ipairs(list.items) do
      if item.name == name then return item end
    end
  end

  local function message()
    return page:run "return document.querySelector('#bar').textContent.trim()"
  end

  local function said(text)
    local ok = pcall(page.await, page, "", [[
      return document.querySelector("#said").textContent.includes(arguments[1]) ||
        document.querySelector("#alarm").textContent.includes(arguments[1])]], text)
    if not ok then error(("it says %q in place of %q"):format(message(), text), 2) end
  end

  -- Is the last message an alarm?
  local function is_alarmed()
    return page:run "return document.querySelector('#alarm').textContent !== ''"
  end

  local function await_row(name)
    page:await("there is a row of " .. name, [[
      return document.querySelector(`[aria-label="Edit ${arguments[1]}"]`)]], name)
  end

  -- Returns the focused element: a field's name, an id or a label.
  local function focus()
    return page:run [[
      const at = document.activeElement;
      return at.name || at.id || at.ariaLabel || at.textContent]]
  end

  -- Presses keys until an element is focused, which must be visible.
  local function go_to(what, keys)
    for _ = 1, 30 do
      if focus() == what then break end
      page:press(keys or "tab")
    end
    assert.equal(what, focus())
    assert.equal("solid", page:run [[
      const at = document.activeElement;
      const { x, y, width, height } = at.getBoundingClientRect();
      const top = document.elementFromPoint(x + width / 2, y + height / 2);
      return top === at ? getComputedStyle(at).outlineStyle : `behind ${top?.outerHTML}`]])
  end

  local function fits()
    local sizes = page:run [[
      const { scrollWidth, clientWidth } = document.documentElement;
      return [scrollWidth, clientWidth];]]
    assert.equal(NARROW.width, sizes[2])
    assert.is_true(sizes[1] <= sizes[2], ("%d px wide"):format(sizes[1]))
  end

  it("names the project, and starts with its writes running", function()
    assert.matches("lua-dqlite", page:run "return document.title", 1, true)
    assert.matches("lua-dqlite", page:run "return document.querySelector('header').innerText",
      1, true)
    page:await("writes are saved", "return document.querySelector('#saved').textContent > 2")
  end)

  for _, look in ipairs { WIDE, NARROW } do
    it(("adds, edits, deletes and restores items by mouse, at %d px"):format(look.width), function()
      page:look(look)
      page:fill("#add [name=name]", "Ladder")
      page:fill("#add [name=place]", "Garage")
      page:fill("#add [name=count]", "2")
      page:click "#add button"
      said "Added “Ladder”."
      local added = find "Ladder"
      assert.same({ "Garage", 2 }, { added.place, added.count })
      page:click '[aria-label="Edit Ladder"]'
      page:fill(".editor [name=name]", "Long ladder")
      page:fill(".editor [name=note]", "6 m")
      page:click ".editor [type=submit]"
      said "Saved “Long ladder”."
      assert.same({ added.id, "6 m", 2 },
        { find "Long ladder".id, find "Long ladder".note, find "Long ladder".version })
      page:click '[aria-label="Delete Long ladder"]'
      said "Deleted “Long ladder”."
      assert.is_nil(find "Long ladder")
      page:click "#action"
      said "Restored “Long ladder”."
      assert.equal("6 m", find "Long ladder".note)
      page:click '[aria-label="Delete Long ladder"]'
      said "Deleted"
    end)
  end

  it("can be used with the keyboard alone", function()
    page:look(NARROW)
    page:run "document.activeElement.blur()"
    go_to "name"
    page:press("Käse", "tab", "Fridge", "tab", "tab", "fresh", "enter")
    said "Added “Käse”."
    assert.same({ "Fridge", 1, "fresh" },
      { find "Käse".place, find "Käse".count, find "Käse".note })
    assert.equal("name", focus())
    go_to "Edit Käse"
    page:press "enter"
    page:press("Brie", "escape")
    assert.equal("Edit Käse", focus())
    page:press("enter", "Brie", "enter")
    said "Saved “Brie”."
    assert.equal("Edit Brie", focus())
    go_to "Delete Brie"
    page:press "enter"
    said "Deleted “Brie”."
    assert.is_nil(find "Brie")
    go_to("action", { "shift", "tab" })
    page:press "enter"
    said "Restored “Brie”."
    assert.equal("Edit Brie", focus())
    go_to("close", { "shift", "tab" })
    page:press "enter"
    assert.is_true(page:run "return document.querySelector('#bar').hidden")
  end)

  it("has a name for every control", function()
    assert.same({}, page:run [[
      return [...document.querySelectorAll("input, button")]
        .filter((each) => !each.labels?.length && !each.ariaLabel && !each.textContent &&
          !each.hidden).map((each) => each.outerHTML)]])
  end)

  it("shows the items of others as text", function()
    local odd = add { name = "<img src=x onerror=alert(1)>", note = "<b>not bold</b>" }
    add { name = "Bicycle pump", place = "Cellar", count = 2, note = "one leaks" }
    add { name = "Screws, countersunk", place = "Workshop", count = 1500, note = "4 x 40" }
    page:fill("#search", "<img")
    page:await("it is found alone", [[
      return document.querySelectorAll("#items li").length === 1 &&
        document.querySelector("#items .note").textContent === "<b>not bold</b>"]])
    assert.equal(0, page:run "return document.querySelectorAll('#items img, #items b').length")
    page:fill("#search", "nothing like that")
    page:await("it says that nothing is found",
      "return document.querySelector('#empty').textContent.includes('No items match')")
    assert.equal(200, (inventory:call("DELETE", ("/api/items/%s?version=1"):format(odd.id))))
    page:fill("#search", "")
    await_row "Bicycle pump"
  end)

  it("does not overwrite the changes of others, unless it is told to", function()
    local brie = find "Brie"
    page:click '[aria-label="Edit Brie"]'
    page:fill(".editor [name=count]", "3")
    assert.equal(200, (inventory:call("PUT", "/api/items/" .. brie.id,
      { version = brie.version, name = "Brie", count = 1, note = "eaten" })))
    page:click ".editor [type=submit]"
    said "Someone else has changed this item."
    assert.is_true(is_alarmed())
    assert.equal("Current values: Brie · 1 · eaten",
      page:run "return document.querySelector('.theirs').textContent")
    assert.equal(1, find "Brie".count)
    page:click ".editor [type=submit]"
    said "Saved “Brie”."
    assert.equal(3, find "Brie".count)
  end)

  it("keeps saying that an item was saved while the list loads slowly", function()
    page:click '[aria-label="Edit Brie"]'
    page:run [[
      const real = window.fetch;
      window.loaded = new Promise((resolve) => { window.proceed = resolve; });
      window.fetch = async (path, options) => {
        if (options.method === "GET") await window.loaded;
        return real(path, options);
      };
      window.loaded.then(() => { window.fetch = real; })]]
    finally(function() page:run "window.proceed()" end)
    page:click ".editor [type=submit]"
    said "Saved “Brie”."
    dqlite.sleep(0.7) -- a write counts as slow after 0.6 s
    said "Saved “Brie”."
  end)

  -- Loses the answer to the next write. Until another write, reads are slow.
  local function lose_answer()
    page:run [[
      const real = window.fetch;
      let lost = false;
      window.fetch = async (path, options) => {
        if (path === "/api/writes") return real(path, options);
        if (options.method === "GET") {
          if (lost) await new Promise((resolve) => setTimeout(resolve, 300));
          return real(path, options);
        }
        if (lost) {
          window.fetch = real;
          return real(path, options);
        }
        await real(path, options);
        lost = true;
        throw new TypeError("lost");
      }]]
  end

  it("reports that an item may or may not have been saved, and tries again without harm", function()
    lose_answer()
    page:fill("#add [name=name]", "Twice?")
    page:click "#add button"
    said "may or may not have been saved"
    assert.is_true(is_alarmed())
    page:click "#action"
    said "Added “Twice?”."
    local first = find "Twice?"
    lose_answer()
    page:click '[aria-label="Edit Twice?"]'
    page:fill(".editor [name=name]", "Once")
    page:click ".editor [type=submit]"
    said "may or may not have been saved"
    page:click "#action"
    said "Saved “Once”."
    assert.same({ first.id, 2 }, { find "Once".id, find "Once".version })
    assert.is_nil(find "Twice?")
    page:await("its row has moved up, and stays under the mouse", [[
      return document.querySelector('#items li:not(:last-child) [aria-label="Edit Once"]')]])
    lose_answer()
    page:click '[aria-label="Delete Once"]'
    said "may or may not have been saved"
    page:click "#action"
    said "Deleted “Once”."
    assert.is_nil(find "Once")
  end)

  it("lists an item before it says that it was added, even during another reload", function()
    page:fill("#add [name=name]", "Zither")
    page:run [[
      const real = window.fetch;
      window.fetch = async (path, options) => {
        const answer = await real(path, options);
        if (path !== "/api/items" || options.method !== "POST") return answer;
        let reloads = 0;
        window.fetch = async (path, options) => {
          if (!path.startsWith("/api/items")) return real(path, options);
          if (++reloads === 1) {
            setTimeout(document.querySelector("#search").oninput);
          } else {
            window.fetch = real;
            await new Promise((resolve) => setTimeout(resolve, 1000));
          }
          return real(path, options);
        };
        return answer;
      }]]
    page:click "#add button"
    said "Added “Zither”."
    assert.is_true(page:run [[return !!document.querySelector('[aria-label="Edit Zither"]')]])
  end)

  -- Waits until the page has sent more small writes. Returns how many were saved.
  local function await_writes()
    local before = tonumber(page:run "return document.querySelector('#saved').textContent")
    page:await("there are more writes",
      "return document.querySelector('#saved').textContent > arguments[1] + 10", before)
    return tonumber(page:run "return document.querySelector('#saved').textContent")
  end

  it("can stop the leader, and another node takes over without losing a write", function()
    page:await("there is a leader", "return document.querySelector('#nodes .leads')")
    page:look(WIDE)
    page:screenshot "wide"
    await_writes()
    local old = inventory:leader()
    page:click "#stop"
    page:await("that one does not answer", [[
      return document.querySelector("#nodes .silent strong")?.textContent === arguments[1];]],
      "Node " .. old.id)
    page:await("another one leads", [[
      const leader = document.querySelector("#nodes .leads strong")?.textContent;
      return leader && leader !== arguments[1] &&
        document.querySelector("#news").textContent.startsWith(`${leader} is the leader.`)]],
      "Node " .. old.id)
    local saved = await_writes()
    page:look { dark = true }
    page:screenshot "wide-dark"
    page:click "#writing"
    assert.equal("0", page:run "return document.querySelector('#lost').textContent")
    assert.is_true(page:run "return parseInt(document.querySelector('#gap').textContent) > 0")
    local conn = assert(dqlite.connect(inventory:addresses(), { database = "inventory" }))
    assert.is_true(conn:fetchval "SELECT count(*) FROM writes" >= saved)
    conn:close()
  end)

  it("shows everything on a wide screen, however long the list is", function()
    page:look(WIDE)
    for i = 1, 20 do add { name = ("Box %d"):format(i), note = "full" } end
    page:fill("#search", "Box")
    page:await("only the boxes are listed",
      "return document.querySelectorAll('#items li').length === 20")
    assert.equal(WIDE.height, page:run "return document.documentElement.scrollHeight")
    page:click '[aria-label="Edit Box 20"]'
    page:click ".cancel"
    page:fill("#search", "")
  end)

  it("fits into 360 px, with the list first and controls large enough for a thumb", function()
    page:look(NARROW)
    fits()
    page:run "scrollTo(0, 0)"
    page:screenshot "narrow"
    assert.is_true(page:run [[
      return document.querySelector("#items").getBoundingClientRect().top < 200]])
    assert.same({}, page:run [[
      return [...document.querySelectorAll("button, a, label")]
        .filter((each) => each.offsetHeight > 0 && each.offsetHeight < 44)
        .map((each) => each.outerHTML)]])
    page:click "nav [href='#cluster']"
    page:await("the button is in view", [[
      const { bottom } = document.querySelector("#stop").getBoundingClientRect();
      return bottom < document.querySelector("nav").getBoundingClientRect().top]])
    local word = ("Donaudampfschifffahrt"):rep(3)
    page:fill("#add [name=name]", word)
    page:click "#add button"
    said "Added"
    await_row(word)
    fits()
    page:click(('[aria-label="Edit %s"]'):format(word))
    fits()
    page:look { width = NARROW.width, height = 1500, dark = true }
    page:screenshot "narrow-dark"
  end)
end)
