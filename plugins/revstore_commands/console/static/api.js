// Calls to the console's server.

export class ApiError extends Error {
  constructor({ kind, message, hint }) {
    super(message);
    this.kind = kind;
    this.hint = hint;
  }
}

// Move a token from the address to this origin's storage, which other ports cannot read.
// Return true if there was one.
export function takeToken() {
  const match = location.hash.match(/^#token=([\w-]+)$/);
  if (match) {
    localStorage.setItem("token", match[1]);
    history.replaceState(null, "", "#/cluster");
  }
  return Boolean(match);
}

export async function call(name, query, signal) {
  const response = await post(name, query, signal);
  return orOffline(response.json(), signal);
}

// Yield the documents of a streaming route.
export async function* stream(name, query, signal) {
  const response = await post(name, query, signal);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { done, value } = await orOffline(reader.read(), signal);
    if (done) return;
    const lines = (rest + value).split("\n");
    rest = lines.pop();
    for (const item of lines.map((line) => JSON.parse(line))) {
      if (item.error) throw new ApiError(item.error);
      yield item;
    }
  }
}

async function post(name, query, signal) {
  const headers = {
    Authorization: `Bearer ${localStorage.getItem("token")}`,
    "Content-Type": "application/json",
  };
  const options = { method: "POST", headers, body: JSON.stringify(query), signal };
  const response = await orOffline(fetch(`api/${name}`, options), signal);
  if (response.ok) return response;
  const other = { kind: "failed", message: `${response.status} ${response.statusText}` };
  throw new ApiError((await response.json().catch(() => null))?.error ?? other);
}

async function orOffline(promise, signal) {
  try {
    const result = await promise;
    signal?.throwIfAborted();
    return result;
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new ApiError({ kind: "offline", message: "check that 'revstore ui' is running" });
  }
}
