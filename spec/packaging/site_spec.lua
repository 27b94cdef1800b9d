-- The site of `make doc` in Chromium, at the width of a phone. `make lint` runs this after it has
-- built the site. EVERYWHERE=1 checks every page instead of a sample.

local browser = require "spec.support.browser"
local subprocess = require "spec.support.subprocess"
local uv = require "luv"

local PHONE = { width = 360, height = 740 }
local SITE = assert(uv.fs_realpath((os.getenv "BUILD" or "build") .. "/doc"))
local PAGES = os.getenv "EVERYWHERE"
  and subprocess.output_of(("cd %s && find * -name '*.html'"):format(subprocess.quote(SITE)))
  or [[index.html docs/options.html docs/performance.html
    docs/api/dqlite.html docs/api/dqlite.connection.html]]

describe("the site on a phone", function()
  local page

  setup(function() page = browser.open("about:blank", PHONE) end)
  teardown(browser.stop)

  local function visit(path)
    assert(uv.fs_stat(SITE .. "/" .. path))
    page:visit(("file://%s/%s"):format(SITE, path))
  end

  for path in PAGES:gmatch "%S+" do
    it("shows the full width of " .. path, function()
      visit(path)
      assert.same({}, page:run [[
        const all = (selector) => [...document.querySelectorAll(selector)];
        return [
          ...all("html, .table-wrapper").filter((each) => each.scrollWidth > each.clientWidth),
          ...all("article :is(p, dt, code, img)")
            .filter((each) => each.getBoundingClientRect().right > innerWidth),
        ].map((each) => each.outerHTML.slice(0, 200))]])
    end)
  end

  it("keeps both sidebars within a desktop's screen, or hides them behind a button", function()
    finally(function() page:look(PHONE) end)
    for _, width in ipairs { 1100, 1280, 1366, 1400, 1536, 1600, 1700, 1920, 2560 } do
      page:look { width = width, height = 900 }
      visit "docs/pools.html"
      assert.is_true(page:run [[
        const box = (selector) => document.querySelector(selector).getBoundingClientRect();
        const hasButton = [...document.querySelectorAll(".toc-overlay-icon")]
          .some((each) => each.offsetWidth > 0);
        return box(".sidebar-container").left >= 0 &&
          box(hasButton ? "article" : ".toc-drawer").right <= document.documentElement.clientWidth
      ]], width)
    end
  end)

  it("names the column in a table cell, unless the table's header is shown", function()
    local IS_NAMED = "return document.querySelector('td .column-name').offsetWidth > 0"
    finally(function() page:look(PHONE) end)
    visit "docs/options.html"
    assert.is_true(page:run(IS_NAMED))
    page:look {}
    assert.is_false(page:run(IS_NAMED))
  end)

  it("shows the labels of the cluster diagram in full, at 12 px or more", function()
    visit "docs/getting-started.html"
    local width = page:run "return document.querySelector('img[src$=\"cluster.svg\"]').width"
    visit "_images/cluster.svg"
    assert.same({}, page:run([[
      const whole = document.documentElement.viewBox.baseVal.width, scale = arguments[1] / whole;
      return [...document.querySelectorAll("text")].filter((each) => {
        const { x, width } = each.getBBox();
        return parseFloat(getComputedStyle(each).fontSize) * scale < 12 ||
          x < 0 || x + width > whole;
      }).map((each) => each.textContent)]], width))
  end)
end)
