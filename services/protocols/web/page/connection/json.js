// Parses and writes JSON without changing user numbers such as 2^63, 1.0, -0 and 1e400, as JavaScript would.

/** Fields that contain user data. All other numbers come from the nodes and become plain numbers. */
const OF_USERS = new Set(["payload", "val", "value", "item"]);

/** True if the browser exposes the source text of JSON numbers. If not, a parsed value must not be written back. */
export const KEEPS_NUMBERS = "rawJSON" in JSON;

/** A number that keeps its source text. */
export class Written {
  constructor(source) {
    this.source = source;
  }

  valueOf() {
    return Number(this.source);
  }
}

/** Parses JSON that a node sent. */
export function parse(text) {
  return /"(payload|val|value|item)":/.test(text) ? counted(parseWritten(text)) : JSON.parse(text);
}

/** Parses JSON that a user typed. Throws `SyntaxError`. */
export function parseWritten(text) {
  return JSON.parse(text, (_, value, context) =>
    typeof value === "number" && context?.source && context.source !== String(value) ? new Written(context.source) : value);
}

/** Parses the JSON of a form field. Returns `{value}`, or `{obstacle}` with the error in words. */
export function parseField(text) {
  try {
    return { value: parseWritten(text) };
  } catch (error) {
    return { obstacle: `This is not valid JSON. A text needs double quotes. ${error.message}` };
  }
}

export function stringify(value, indent) {
  return JSON.stringify(value, (_, each) => (each instanceof Written ? JSON.rawJSON(each.source) : each), indent);
}

/** Converts `Written` numbers to plain numbers, except in user data. */
function counted(value) {
  if (value instanceof Written) return Number(value);
  if (Array.isArray(value)) return value.map(counted);
  if (value === null || typeof value !== "object") return value;
  return Object.fromEntries(Object.entries(value).map(([name, each]) => [name, OF_USERS.has(name) ? each : counted(each)]));
}
