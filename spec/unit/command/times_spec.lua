-- The times of `luadqlite restore --at`.
local subprocess = require "spec.support.subprocess"
local times = require "dqlite.command.times"

local BERLIN = "CET-1CEST,M3.5.0,M10.5.0/3"
local PROGRAM = [[local times = require "dqlite.command.times"
local time, mistake = times.parse(%q, times.parse(%q, 0))
io.write(time and times.format(time) or mistake)]]

local function in_berlin(text, now)
  return subprocess.output_of(("TZ=%s %s"):format(BERLIN,
    subprocess.lua_command("-e", PROGRAM:format(text, now or "2027-01-05 12:00 UTC"))))
end

describe("a time", function()
  it("may be typed in many ways", function()
    for text, expected in pairs {
      ["10:04"] = "2027-01-05 09:04:00.000",
      [" 9:04:30 utc "] = "2027-01-05 09:04:30.000",
      ["2027-1-5 10:04"] = "2027-01-05 09:04:00.000",
      ["2026-07-01 10:04"] = "2026-07-01 08:04:00.000",
      ["2027-01-05T10:04:30,5+05:30"] = "2027-01-05 04:34:30.500",
      ["2027-01-05 10:04:30.9999-08"] = "2027-01-05 18:04:30.999",
      ["2027-01-05 10:04 GMT+01:00"] = "2027-01-05 09:04:00.000",
      ["2024-02-29T00:00Z"] = "2024-02-29 00:00:00.000",
      ["5 minutes ago"] = "2027-01-05 11:55:00.000",
      ["1.5h ago"] = "2027-01-05 10:30:00.000",
      ["2027-01-05T100430Z"] = "2027-01-05 10:04:30.000",
      ["2027-01-05T100430.125Z"] = "2027-01-05 10:04:30.125",
      ["01:00 +14:00"] = "2027-01-05 11:00:00.000",
    } do
      assert.equal(expected .. " UTC", in_berlin(text), text)
    end
    assert.equal(times.LATEST, times.parse("Latest", 0))
  end)

  it("without a date is refused until it has passed, with advice that works", function()
    local dated = in_berlin("23:58", "2027-03-29 00:10 +02"):match "not come yet.* as in '(.*)'$"
    assert.equal("2027-03-28 21:58:00.000 UTC", in_berlin(dated))
    assert.matches("not come yet.*offset", in_berlin "13:50")
    assert.equal("2027-01-05 11:50:00.000 UTC", in_berlin "13:50 +02:00")
  end)

  it("is accepted as it is printed outside UTC", function()
    local printed = in_berlin "13:50":match "it is now (.-%))"
    assert.equal("2027-01-05 12:00:00.000 UTC (2027-01-05 13:00:00.000 +0100)", printed)
    assert.equal("2027-01-05 12:00:00.000 UTC", in_berlin(printed))
  end)

  it("is refused if the clocks showed it twice, with advice that works", function()
    local first, second = in_berlin "2026-10-25 02:30":match "ambiguous.*add (%S+) or (%S+)$"
    assert.equal("2026-10-25 00:30:00.000 UTC", in_berlin("2026-10-25 02:30 " .. first))
    assert.equal("2026-10-25 01:30:00.000 UTC", in_berlin("2026-10-25 02:30 " .. second))
  end)

  it("is refused if the clocks never showed it", function()
    for _, text in ipairs { "2026-03-29 02:30", "2027-02-29 10:00", "2026-13-01 10:00Z", "24:00",
      "10:60", "10:04:61" } do
      assert.matches("no such time", in_berlin(text))
    end
  end)

  it("is refused with examples if it cannot be read", function()
    for _, text in ipairs { "", "yesterday", "2027-01-05", "10:04 CET", "10:04 pm", "5 ms ago",
      "5 months ago", "-5 minutes ago", "1.2.3 s ago", "1799143440" } do
      assert.matches("is not a time. Examples", select(2, times.parse(text, 0)))
    end
  end)
end)

describe("the calendar", function()
  it("agrees with the C library on the first and last days of each month", function()
    local is_date = require "dqlite.terminal_core".is_date
    for _, year in ipairs { 0, 1, 1900, 1969, 2000, 2024, 2027, 2100, 9999 } do
      for month = 1, 12 do
        for _, day in ipairs { 0, 1, 28, 29, 30, 31, 32 } do
          local date = { year = year, month = month, day = day, hour = 0, min = 0, sec = 0 }
          local back = os.date("!*t", times.from_utc(date))
          local exists = back.year == year and back.month == month and back.day == day
          local text = ("%04d-%02d-%02d"):format(year, month, day)
          assert.equal(exists, is_date(text), text)
          assert.is_true(exists or day == 0 or day > 28, text)
        end
      end
    end
  end)
end)
