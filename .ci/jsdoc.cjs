// Prints a TypeScript file as JavaScript with the same types in JSDoc. It converts only the syntax that the client
// template uses. Any other type syntax stays in the output, where tsc rejects it.
const fs = require("node:fs");
const ts = require("typescript");

const path = process.argv[2];
const source = fs.readFileSync(path, "utf8");
const file = ts.createSourceFile(path, source, ts.ScriptTarget.Latest, true);

/** The replacements in the source, as [start, end, text]. They do not overlap. */
const edits = [];

const indent = (node) => " ".repeat(file.getLineAndCharacterOfPosition(node.getStart()).character);
const description = (node) => node.jsDoc?.at(-1).comment?.split("\n") ?? [];
const templates = (node) => node.typeParameters?.map(({ name }) => `@template ${name.text}`) ?? [];

/** Formats the JSDoc comment of a declaration. */
function comment(node, tags) {
  const lines = [...description(node), ...templates(node), ...tags].flatMap((line) => line.split("\n"));
  return lines.length === 1 ? `/** ${lines[0]} */` : ["/**", ...lines.map((line) => ` * ${line}`), " */"].join(`\n${indent(node)}`);
}

function property(member) {
  const name = member.questionToken ? `[${member.name.getText()}]` : member.name.getText();
  return [`@property {${member.type.getText()}} ${name}`, ...description(member)].join(" ");
}

function convertAlias(node) {
  // Only the long form has a place for the comments of members.
  const tags = node.type.members?.some((member) => member.jsDoc)
    ? [`@typedef {object} ${node.name.text}`, ...node.type.members.map(property)]
    : [`@typedef {${node.type.getText()}} ${node.name.text}`];
  edits.push([node.getStart(file, true), node.end, comment(node, tags)]);
}

function convertSignature(node) {
  const tags = node.parameters.map(({ name, type }, index) => {
    edits.push([name.end, type.end, ""]);
    return `@param {${type.getText()}} ${name.text ?? `argument${index}`}`;
  });
  if (node.typeParameters) edits.push([node.typeParameters.pos - 1, node.typeParameters.end + 1, ""]);
  if (node.type) {
    tags.push(`@returns {${node.type.getText()}}`);
    edits.push([node.type.pos - 1, node.type.end, ""]);
  }
  edits.push([node.getStart(file, true), node.getStart(), `${comment(node, tags)}\n${indent(node)}`]);
}

function convertCast({ expression, type, end }) {
  const [open, close] = ts.isParenthesizedExpression(expression) ? ["", ""] : ["(", ")"];
  edits.push([expression.getStart(), expression.getStart(), `/** @type {${type.getText()}} */ ${open}`]);
  edits.push([expression.end, end, close]);
}

function visit(node) {
  if (ts.isTypeAliasDeclaration(node)) return convertAlias(node);
  // JavaScript infers a field from the assignment in the constructor.
  if (ts.isPropertyDeclaration(node) && !node.initializer) edits.push([node.pos, node.end, ""]);
  if (ts.isFunctionDeclaration(node) || ts.isConstructorDeclaration(node)) convertSignature(node);
  if (ts.isAsExpression(node)) convertCast(node);
  ts.forEachChild(node, visit);
}

visit(file);
let [output, position] = ["// @ts-check\n\n", 0];
for (const [start, end, text] of edits.sort(([a], [b]) => a - b)) {
  output += source.slice(position, start) + text;
  position = end;
}
process.stdout.write(output + source.slice(position));
