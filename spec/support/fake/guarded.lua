--- Makes a server of spec.support.fake look like a guarded node that takes atomic lists.
local fake = require "spec.support.fake"

local SIGNATURE, CONFIRMS = "\243\217", 0x464E4F43 -- src/core/extensions.h
local DB, WITH_TRIALS, CHECKED = 4, "\247\217", 0x08 -- DQC_RUNS_TRIALS, DQC_LIST_CHECKED

local function sign_responses(peer, runs_trials)
  local respond = peer.respond
  peer.is_signed = true
  function peer.respond(_, frames, ...)
    local signed = {}
    for i, frame in ipairs(frames) do
      local signature = runs_trials and frame:byte(5) == DB and WITH_TRIALS or SIGNATURE
      signed[i] = frame == "close" and frame or frame:sub(1, 6) .. signature .. frame:sub(9)
    end
    return respond(peer, signed, ...)
  end
end

--- Returns the server. Its `flagged` counts the statements of lists, which it runs like any others,
-- unless its `refusal` is set to an error code. Requests must be shorter than 2 KB. With
-- `runs_trials`, it also accepts trials and expected responses, but ignores their meaning.
return function(server, runs_trials)
  local receive = server.receive
  server.flagged, server.answers.OPEN = 0, { fake.frame("DB", { unused = CONFIRMS }) }
  local function receive_frame(peer, frame)
    server.has_room = true
    if frame:byte(6) < 0x10 then return receive(server, peer, frame) end
    server.flagged = server.flagged + 1
    if server.refusal then return peer:respond { fake.failure(server.refusal, "refused") } end
    server.extra_params = frame:byte(6) % (2 * CHECKED) >= CHECKED and 1 or 0
    receive(server, peer, frame:sub(1, 5) .. "\0" .. frame:sub(7))
    server.extra_params = 0
  end
  function server.receive(_, peer, bytes)
    if not peer.is_signed then
      sign_responses(peer, runs_trials)
      return receive(server, peer, bytes) -- the handshake
    end
    while bytes ~= "" do
      local size = 8 + 8 * bytes:byte(1)
      receive_frame(peer, bytes:sub(1, size))
      bytes = bytes:sub(size + 1)
    end
  end
  return server
end
