// The errors of calls, and JSON with integers of any size.

export class CallError extends Error {
  /** @param {Problem} problem @param {boolean} [mayHaveRun] @param {string} [idempotencyKey] */
  constructor(problem, mayHaveRun = false, idempotencyKey) {
    super(mayHaveRun ? `the call may have taken effect. Its last attempt: ${problem.detail}` : problem.detail);
    this.name = "CallError";
    this.code = problem.code;
    this.error = problem.error;
    this.mayHaveRun = mayHaveRun;
    this.idempotencyKey = idempotencyKey;
  }
}

/** `randomUUID` is missing on pages without HTTPS. @returns {string} */
const randomText = () => Array.from(crypto.getRandomValues(new Uint32Array(4)), (word) => word.toString(36)).join("-");

/** Begins a string that stands for a number. It is never sent, so nobody can put it into a text. */
const MARK = `#${randomText()}#`;
const MARKED = new RegExp(`"${MARK}([^"]*)"`, "g");

/** @param {string} text @returns {Answer} */
function parse(text) {
  if (!/\d{16}/.test(text)) return JSON.parse(text);

  let isInString = false;
  const marked = text.replace(/\\.|"|-?\d[\d.eE+-]*/g, (token) => {
    if (token === '"') isInString = !isInString;
    return !isInString && /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `"${MARK}${token}"` : token;
  });
  return JSON.parse(marked, (_, it) => (typeof it === "string" && it.startsWith(MARK) ? BigInt(it.slice(MARK.length)) : it));
}

/** @param {object} message @returns {string} */
function stringify(message) {
  const marked = JSON.stringify(message, (name, it) => {
    if (it instanceof Map || it instanceof Set || (typeof it === "number" && !Number.isFinite(it))) {
      throw new CallError({ code: "bad-call", detail: `${name} is ${it}, which JSON does not have` });
    }
    if (typeof it === "string" && /\p{Surrogate}/u.test(it)) {
      throw new CallError({ code: "bad-call", detail: `${name} has half a character, as of an emoji that was cut` });
    }

    // Such a number may have been rounded. With an exponent, only a float takes it.
    if (Number.isInteger(it) && !Number.isSafeInteger(it)) return MARK + it.toExponential();
    return typeof it === "bigint" ? MARK + it : it;
  });
  return marked.replace(MARKED, "$1");
}

export { parse, randomText, stringify };
