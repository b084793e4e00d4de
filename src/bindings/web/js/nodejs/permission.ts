// The permission model, which `node --permission` turns on.

/** Its declaration hides that it exists only with that flag. */
export const permission = process.permission as NodeJS.ProcessPermission | undefined;

export function isPermitted(scope: "net" | "fs.read" | "fs.write", path?: string): boolean {
  return permission?.has(scope, path) ?? true;
}
