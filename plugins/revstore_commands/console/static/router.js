// Addresses of the form #/page?name=value.

let hasUnsavedWork = () => false;

export function currentRoute() {
  const [, page, query] = location.hash.match(/^#?\/?([^?]*)\??(.*)$/s);
  const params = Object.fromEntries(new URLSearchParams(query));
  return { page: page || "cluster", params };
}

// Return the address of a page. Empty parameters are left out.
export function href(page, params = {}) {
  const query = new URLSearchParams(Object.entries(params).filter(([, value]) => value));
  const text = query.toString().replaceAll("%2F", "/");
  return `#/${page}${text && "?"}${text}`;
}

export function go(page, params, { replace = false } = {}) {
  if (replace) location.replace(href(page, params));
  else location.assign(href(page, params));
}

// Ask before leaving while `test()` is true.
export function guardLeaving(test) {
  hasUnsavedWork = test;
}

export function mayLeave() {
  if (hasUnsavedWork() && !confirm("Discard your unsaved changes?")) return false;
  hasUnsavedWork = () => false;
  return true;
}

addEventListener("beforeunload", (event) => {
  if (hasUnsavedWork()) event.preventDefault();
});
