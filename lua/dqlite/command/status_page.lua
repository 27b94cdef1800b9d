--- The status page of `luadqlite node --http`. It polls status.json (dqlite.command.http).
-- @module dqlite.command.status_page

return [==[
<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; connect-src 'self';
  img-src data:; style-src 'unsafe-inline'; script-src 'unsafe-inline'">
<link rel="icon" href="data:,">
<title>lua-dqlite</title>
<style>
  :root { color-scheme: light dark; --back: #fff; --text: #1f2328; --dim: #59636e; --rule: #d1d9e0;
    --good: #1a7f37; --warn: #9a6700; --bad: #d1242f; --line: #0969da }
  @media (prefers-color-scheme: dark) {
    :root { --back: #0d1117; --text: #f0f6fc; --dim: #9198a1; --rule: #3d444d;
      --good: #3fb950; --warn: #d29922; --bad: #f85149; --line: #4493f8 }
  }
  body { max-width: 46rem; margin: 0 auto; padding: 1rem; font: 1rem/1.5 system-ui, sans-serif;
    background: var(--back); color: var(--text); overflow-wrap: anywhere }
  h1 { font-size: 1.4rem; line-height: 1.3; margin: .5rem 0 }
  h2 { font-size: 1rem; margin: 2rem 0 .5rem }
  p { margin: .25rem 0 }
  table { width: 100%; margin-top: 1.5rem; border-collapse: collapse;
    font-variant-numeric: tabular-nums }
  th, td { padding: .4rem .5rem .4rem 0; border-bottom: 1px solid var(--rule); text-align: left }
  th, td + td { overflow-wrap: normal }
  th:last-child, td:last-child { padding-right: 0; text-align: right; white-space: nowrap }
  th, .dim { color: var(--dim); font-size: .875rem; font-weight: normal }
  .good { color: var(--good) } .warn { color: var(--warn) } .bad { color: var(--bad) }
  .stale { opacity: .4 }
  svg { display: block; width: 100%; height: 9rem; border-block: 1px solid var(--rule) }
  path { fill: none; stroke: var(--line); stroke-width: 2; stroke-linecap: round;
    stroke-linejoin: round; vector-effect: non-scaling-stroke }
  .axis { display: flex; justify-content: space-between }
</style>
<p class="dim" id="node">lua-dqlite</p>
<h1 id="verdict" role="status">Loading…</h1>
<main>
  <div id="notes"></div>
  <table>
    <thead><tr><th>Member<th>Role<th>State<th>Lag</thead>
    <tbody id="members"></tbody>
  </table>
  <h2>Writes per second: <span id="rate"></span></h2>
  <p class="dim" id="scale"></p>
  <svg viewBox="-300 -2 300 104" preserveAspectRatio="none" role="img"
    aria-label="Writes per second in the last five minutes"><path id="graph"/></svg>
  <p class="dim axis"><span>5 minutes ago</span><span>now</span></p>
</main>
<script>
const MAX_LAG_SECONDS = 5, MAX_LOCK_SECONDS = 5;
const $ = id => document.getElementById(id);
const element = (tag, textContent, className = "") =>
  Object.assign(document.createElement(tag), { textContent, className });
const duration = s => s < 10 ? s.toFixed(1) + "\u00a0s" : s < 120 ? Math.round(s) + "\u00a0s"
  : s < 7200 ? Math.round(s / 60) + "\u00a0min" : Math.round(s / 3600) + "\u00a0h";

function stateOf(member, status) {
  if (member.up === false) return ["no contact", "bad"];
  if (member.address === status.leader) return ["leader", "good"];
  if (member.role === "spare") return ["idle"];
  if (member.up === undefined) return ["unknown"];
  if (!status.leader) return ["no leader", "warn"];
  return member.lag_seconds > MAX_LAG_SECONDS ? ["lagging", "warn"] : ["follower", "good"];
}

const QUOTA_PROBLEMS = { nearly_full: "the cluster is nearly full", full: "the cluster is full",
  not_enforced: "the data exceeds a quota that is not enforced yet" };
const quotaProblem = status => QUOTA_PROBLEMS[status.quota?.state];

function verdictOf(status) {
  const has = (state, role) => status.members.some(member =>
    stateOf(member, status)[0] === state && (!role || member.role === role));
  if (!status.leader) return ["This node cannot serve requests", "bad"];
  if (status.members.filter(member => member.role === "voter").length === 2)
    return ["Degraded: only two members are voters", "warn"];
  if (has("no contact")) return ["Degraded: a member is down", "warn"];
  if (has("lagging")) return ["Degraded: a member is lagging", "warn"];
  if (status.lock_seconds > MAX_LOCK_SECONDS) return ["Degraded: a write lock is stuck", "warn"];
  if (status.wal_held) return ["Degraded: a reader holds a large WAL", "warn"];
  if (quotaProblem(status)) return ["Degraded: " + quotaProblem(status), "warn"];
  return status.problem ? ["This node is not ready", "warn"] : ["The cluster is healthy", "good"];
}

function notesOf(status) {
  const elected = new Date((status.time - status.term_seconds) * 1000).toLocaleString();
  return [
    status.problem && `Not ready: ${status.problem}.`,
    status.lock_seconds > MAX_LOCK_SECONDS && `A client has held a write lock for ${
      duration(status.lock_seconds)}. Run "luadqlite status" to identify the client.`,
    status.wal_held && 'Run "luadqlite status" to identify the reader that holds the WAL.',
    status.quota_summary,
    quotaProblem(status) && `The memory of ${
      status.quota.node} determines the quota. Run "luadqlite status" for advice.`,
    status.leader && status.term_seconds && `Leader since ${elected} (${
      duration(status.term_seconds)}), as seen by this node.`,
  ].filter(Boolean).map(text => element("p", text));
}

function rowOf(member, status) {
  const row = document.createElement("tr");
  row.append(element("td", member.address), element("td", member.role),
    element("td", ...stateOf(member, status)),
    element("td", member.lag_seconds === undefined ? "–" : duration(member.lag_seconds)));
  return row;
}

// The line has a gap wherever the rate is unknown.
function drawGraph({ history, time }) {
  const peak = Math.max(1, ...history.map(([, rate]) => rate));
  $("graph").setAttribute("d", history.map(([at, rate], i) => rate === false ? ""
    : `${i && history[i - 1][1] !== false ? "L" : "M"}${at - time} ${100 - 100 * rate / peak}h0`
  ).join(""));
  const rate = history.at(-1)[1];
  $("rate").textContent = rate === false ? "unknown" : Math.round(rate).toLocaleString();
  $("scale").textContent = "peak: " + Math.ceil(peak).toLocaleString();
}

function showVerdict(text, className, isStale) {
  if ($("verdict").textContent !== text) $("verdict").textContent = text;
  $("verdict").className = className;
  document.querySelector("main").className = isStale ? "stale" : "";
  document.title = text + " – lua-dqlite";
}

function show(status) {
  $("node").textContent = `lua-dqlite ${status.version} at ${status.address}`
    + (status.libdqlite ? `, on libdqlite ${status.libdqlite}` : "");
  showVerdict(...verdictOf(status));
  $("notes").replaceChildren(...notesOf(status));
  $("members").replaceChildren(...status.members.map(member => rowOf(member, status)));
  drawGraph(status);
}

async function poll() {
  try {
    show(await (await fetch("status.json", { signal: AbortSignal.timeout(5000) })).json());
  } catch {
    showVerdict("This node is not responding", "bad", true);
  }
  setTimeout(poll, 1000);
}
poll();
</script>
]==]
