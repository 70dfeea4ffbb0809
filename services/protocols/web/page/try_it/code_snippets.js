// Formats a call `{method, path, name, body, address, hasToken}` as curl, PowerShell or Python code. The code never
// contains the token, because users may share it.

import { Written, stringify } from "../connection/json.js";

export const LANGUAGES = { curl, PowerShell: powershell, Python: python };

function curl({ method, path, body, address, hasToken }) {
  const lines = [`curl -s ${inShell(method === "GET" ? `${address}${path}${query(body)}` : address + path)}`];
  if (hasToken) lines.push('-H "Authorization: Bearer $MUFAKAT_TOKEN"');
  if (method !== "GET") lines.push("-H 'Content-Type: application/json'", `-d ${inShell(stringify(body))}`);
  return lines.join(" \\\n  ");
}

function powershell({ method, path, body, address, hasToken }) {
  // PowerShell treats all these characters as single quotes.
  const quoted = (text) => `'${text.replace(/['\u2018-\u201b]/g, "$&$&")}'`;
  const lines = [`Invoke-RestMethod -Uri ${quoted(method === "GET" ? `${address}${path}${query(body)}` : address + path)}`];
  if (hasToken) lines.push('-Headers @{ Authorization = "Bearer $env:MUFAKAT_TOKEN" }');
  if (method !== "GET") lines.push("-Method POST -ContentType 'application/json; charset=utf-8'", `-Body ${quoted(stringify(body))}`);
  return lines.join(" `\n  ");
}

function python({ method, name, body, address, hasToken }) {
  const more = method === "GET" ? ", changes=False" : "";
  const wait = body.wait ? `, wait=${stringify(body.wait)}` : "";
  const token = hasToken ? ', token=os.environ["MUFAKAT_TOKEN"]' : "";
  return `${hasToken ? "import os\n\n" : ""}import mufakat.sync

client = mufakat.sync.connect(${stringify(address)}${token})
print(client.ask(${stringify(name)}, ${literal(body)}${wait}${more}))`;
}

function query(body) {
  // A list becomes a repeated query parameter.
  const pairs = Object.entries(body).flatMap(([name, value]) => [value].flat().map((each) => [name, typeof each === "string" ? each : stringify(each)]));
  return pairs.length ? `?${new URLSearchParams(pairs)}` : "";
}

function inShell(text) {
  return /^[\w:/.-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

/** Converts a JSON value to a Python literal. Numbers keep their source text. */
function literal(value) {
  if (value === null) return "None";
  if (value === true) return "True";
  if (value === false) return "False";
  if (Array.isArray(value)) return `[${value.map(literal).join(", ")}]`;
  if (typeof value === "object" && !(value instanceof Written)) return `{${Object.entries(value).map(([name, each]) => `${stringify(name)}: ${literal(each)}`).join(", ")}}`;
  return stringify(value);
}
