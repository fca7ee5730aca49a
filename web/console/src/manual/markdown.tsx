// Renders the tokens of a page as elements. No string is parsed as HTML, as the console's security policy requires.
import type { MarkedToken, Token, Tokens } from "marked";
import { type ComponentChildren, Fragment, type JSX } from "preact";
import { CopyButton } from "../components/toast";
import { type Contents, pageLink } from "./contents";
import { decodeEntities, type Page, plainText, type Section } from "./page";

/** A table cell with more text is laid out as a sentence. */
const LABEL_CHARS_MAX = 60;

interface Place {
  contents: Contents;
  page: Page;
  section: Section;
}

/** The prefix keeps a heading's id apart from the other ids of the document. */
export const headingId = (anchor: string): string => `section-${anchor}`;

function renderAll(tokens: Token[], place: Place): ComponentChildren {
  return tokens.map((token) => render(token as MarkedToken, place));
}

/** A link to source code becomes its label and the file's path. deploy/packaging/copy_manual.py has the same rule. */
function renderLink(link: Tokens.Link, place: Place): JSX.Element {
  const target = place.contents.target(place.page.path, link.href);
  const label = renderAll(link.tokens, place);
  if (target.kind !== "source") return <a href={target.url}>{label}</a>;
  return (
    <span data-source={target.path}>
      {label}
      {plainText(link.tokens) !== target.path && [" (source: ", <code>{target.path}</code>, ")"]}
    </span>
  );
}

function renderImage(image: Tokens.Image, place: Place): ComponentChildren {
  const target = place.contents.target(place.page.path, image.href);
  if (target.kind === "source") return <span data-source={target.path}>{image.text}</span>;
  // The link opens the picture at its full size, which a phone needs.
  return (
    <a href={target.url}>
      <img src={target.url} alt={image.text} />
    </a>
  );
}

function renderHeading(heading: Tokens.Heading, place: Place): JSX.Element {
  const Heading = `h${heading.depth}` as "h1";
  const { anchor } = place.section;
  return (
    <Heading id={headingId(anchor)} tabIndex={-1}>
      <a href={pageLink(place.page.path, anchor)}>{renderAll(heading.tokens, place)}</a>
    </Heading>
  );
}

function classOf(cell: Tokens.TableCell): string | undefined {
  if (cell.align === "right") return "number";
  return plainText(cell.tokens).length > LABEL_CHARS_MAX ? "sentence" : undefined;
}

function renderTable(table: Tokens.Table, place: Place): JSX.Element {
  const renderRow = (cells: Tokens.TableCell[], Cell: "th" | "td") => (
    <tr>
      {cells.map((cell) => (
        <Cell class={classOf(cell)}>{renderAll(cell.tokens, place)}</Cell>
      ))}
    </tr>
  );
  return (
    <div class="scroll" tabIndex={0}>
      <table>
        <thead>{renderRow(table.header, "th")}</thead>
        <tbody>{table.rows.map((row) => renderRow(row, "td"))}</tbody>
      </table>
    </div>
  );
}

function render(token: MarkedToken, place: Place): ComponentChildren {
  switch (token.type) {
    case "heading":
      return renderHeading(token, place);
    case "paragraph":
      return <p>{renderAll(token.tokens, place)}</p>;
    case "blockquote":
      return <blockquote>{renderAll(token.tokens, place)}</blockquote>;
    case "list": {
      const items = token.items.map((item) => <li>{renderAll(item.tokens, place)}</li>);
      return token.ordered ? <ol start={Number(token.start)}>{items}</ol> : <ul>{items}</ul>;
    }
    case "table":
      return renderTable(token, place);
    case "code":
      return (
        <div class="example">
          <pre tabIndex={0}>{token.text}</pre>
          <CopyButton text={token.text} />
        </div>
      );
    case "link":
      return renderLink(token, place);
    case "image":
      return renderImage(token, place);
    case "strong":
      return <strong>{renderAll(token.tokens, place)}</strong>;
    case "em":
      return <em>{renderAll(token.tokens, place)}</em>;
    case "del":
      return <del>{renderAll(token.tokens, place)}</del>;
    case "codespan":
      return <code>{token.text}</code>;
    case "text":
      return token.tokens ? renderAll(token.tokens, place) : decodeEntities(token.text);
    case "escape":
      return token.text;
    case "br":
      return <br />;
    case "hr":
      return <hr />;
    case "html":
      // Comments are hidden. Other HTML is shown as it is written.
      return token.text.startsWith("<!--") ? null : token.text;
    case "space":
    case "def":
      return null;
    default:
      return token.raw;
  }
}

export function Markdown({ contents, page }: { contents: Contents; page: Page }): JSX.Element {
  return (
    <article>
      {page.sections.map((section) => (
        <Fragment key={section.anchor}>{renderAll(section.tokens, { contents, page, section })}</Fragment>
      ))}
    </article>
  );
}
