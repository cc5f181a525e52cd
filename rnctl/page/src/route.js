// What the user looks at is in the address, as `#view?option=value`. So links, Back and reloading work.

/** @typedef {Partial<Record<"filter" | "id" | "mode" | "stack" | "zoom" | "rows", string>>} Options */

/** @type {{ view: string, options: Options }} */
export const route = { view: "", options: {} };

/** Brings `route` up to date. */
export function readAddress() {
  const [view, query] = location.hash.slice(1).split("?");
  route.view = view || "overview";
  route.options = Object.fromEntries(new URLSearchParams(query));
}

/** @type {(view: string, options?: Options) => string} */
export function link(view, options = {}) {
  const query = String(new URLSearchParams(Object.entries(options).filter(([, value]) => value)));
  return query ? `#${view}?${query}` : `#${view}`;
}

/**
 * A link to this view with other options.
 * @param {Options} options
 */
export const here = (options) => link(route.view, { ...route.options, ...options });

/**
 * Whether each word of the filter occurs in one of the texts.
 * @param {string[]} texts
 */
export function matches(...texts) {
  const words = route.options.filter?.toLowerCase().split(/\s+/) ?? [];
  return words.every((word) => texts.some((text) => text.toLowerCase().includes(word)));
}
