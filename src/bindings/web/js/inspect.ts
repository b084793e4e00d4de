// What `console.log` shows in Node.js, which hides the fields of an Event and of an EventTarget.

type Inspect = (value: object, options: { depth: number | null }) => string;

/** Makes Node.js show `target`, or the objects of which it is the prototype, as `name` and `fields`. */
export function showFields<T extends object>(target: T, name: string, fields: (value: T) => object): T {
  return Object.defineProperty(target, Symbol.for("nodejs.util.inspect.custom"), {
    value(this: T, depth: number | null, options: object, inspect: Inspect): string {
      return depth !== null && depth < 0 ? `[${name}]` : `${name} ${inspect(fields(this), { ...options, depth })}`;
    },
  });
}

/** Returns the values of the enumerable properties, getters included, without the symbols of Node.js. */
export function ownFields(value: object): object {
  return Object.fromEntries(Object.entries(value));
}
