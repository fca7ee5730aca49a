// Tables, and lists that the server searches, sorts and pages.
import type { ComponentChildren, JSX } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { useResource } from "../api/resource";
import { count } from "../lib/format";
import { type Params, setParams, useLocation } from "../lib/router";
import type { Help } from "./help";
import { Icon } from "./icon";
import { Empty, Loaded } from "./states";

export const PAGE_SIZE = 50;
const SEARCH_DELAY_MS = 200;

export interface Column<T> {
  title: string;
  cell: (row: T) => ComponentChildren;
  /** `name` and `text` cells may wrap, and the others never do. */
  kind?: "name" | "text" | "number" | "actions";
  /** The field by which the server sorts this column. */
  sort?: string;
  /** Hides the column on narrow screens. */
  secondary?: boolean;
  /** On narrow screens, moves the cell to a line of its own below the others. */
  below?: boolean;
}

/** A right-aligned column for a numeric field, by which it also sorts. */
export function numeric<T>(
  title: string,
  field: string,
  {
    format = count,
    secondary = false,
  }: { format?: (value: number | null) => string; secondary?: boolean } = {},
): Column<T> {
  const cell = (row: T) => {
    const member = (parent: unknown, name: string) => (parent as Record<string, unknown> | null)?.[name];
    const value = field.split(".").reduce(member, row) as number | null;
    return <span class={value ? undefined : "muted"}>{format(value)}</span>;
  };
  return { title, cell, kind: "number", sort: field, secondary };
}

interface Sorting {
  sort: string;
  onSort: (sort: string) => void;
}

const cellClass = <T,>(column: Column<T>): string =>
  `${column.kind ?? ""} ${column.secondary ? "secondary" : ""} ${column.below ? "below" : ""}`;

function Heading<T>({ column, sorting }: { column: Column<T>; sorting?: Sorting }): JSX.Element {
  const { title, sort, kind } = column;
  if (!sorting || !sort) {
    const label = <span class={kind === "actions" ? "visually-hidden" : undefined}>{title}</span>;
    return (
      <th scope="col" class={cellClass(column)}>
        {label}
      </th>
    );
  }
  const order = sorting.sort === sort ? "ascending" : sorting.sort === `-${sort}` ? "descending" : undefined;
  // The first click on a number shows the largest values.
  const descendNext = order ? order === "ascending" : kind === "number";
  return (
    <th scope="col" class={cellClass(column)} aria-sort={order}>
      <button type="button" onClick={() => sorting.onSort(descendNext ? `-${sort}` : sort)}>
        {title}
        {order && <Icon name={order === "ascending" ? "up" : "down"} />}
      </button>
    </th>
  );
}

interface TableProps<T> {
  label: string;
  columns: Column<T>[];
  /** Identifies a row, so that focus stays on it when the order changes. */
  rowKey: (row: T) => string | number;
}

export function Table<T>(props: TableProps<T> & { rows: T[]; sorting?: Sorting }): JSX.Element {
  const { label, columns, rows, rowKey, sorting } = props;
  return (
    <div class="scroll" tabIndex={0} role="group" aria-label={label}>
      <table aria-label={label}>
        <thead>
          <tr>
            {columns.map((column) => (
              <Heading key={column.title} column={column} sorting={sorting} />
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row) => (
            <tr key={rowKey(row)}>
              {columns.map((column) => (
                <td key={column.title} class={cellClass(column)} data-title={column.below ? column.title : undefined}>
                  {column.cell(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

/** A disabled button would lose the focus, so these only say that they are disabled. */
export function Pager(props: { summary: string; previous?: () => void; next?: () => void }): JSX.Element {
  return (
    <div class="pager">
      <span class="muted">{props.summary}</span>
      {(props.previous || props.next) && (
        <div class="row">
          <button type="button" aria-disabled={!props.previous} onClick={props.previous}>
            Previous
          </button>
          <button type="button" aria-disabled={!props.next} onClick={props.next}>
            Next
          </button>
        </div>
      )}
    </div>
  );
}

export function Search(props: {
  label: string;
  value: string;
  onSearch: (text: string) => void;
}): JSX.Element {
  const [draft, setDraft] = useState(props.value);
  const timer = useRef<number | undefined>(undefined);
  // Follows the URL, unless the user has typed something newer.
  useEffect(() => void (timer.current === undefined && setDraft(props.value)), [props.value]);
  useEffect(() => () => clearTimeout(timer.current), []);
  const onInput = (text: string) => {
    setDraft(text);
    clearTimeout(timer.current);
    timer.current = setTimeout(() => {
      timer.current = undefined;
      props.onSearch(text);
    }, SEARCH_DELAY_MS);
  };
  return (
    <div class="search">
      <Icon name="search" />
      <input
        type="search"
        aria-label={props.label}
        placeholder={props.label}
        value={draft}
        onInput={(event) => onInput(event.currentTarget.value)}
      />
    </div>
  );
}

export interface ListProps<T> extends TableProps<T> {
  path: string;
  /** The member of the response that holds the rows. The default is `path`. */
  member?: string;
  params?: Params;
  /** Asks for the entity tags of the rows, which their actions need unless the page shows their subject. */
  etags?: boolean;
  defaultSort?: string;
  /** Explains how rows come to exist. */
  emptyHint?: string;
  /** The page of the manual for an empty list, if it is not that of the section. */
  help?: Help;
}

interface View {
  search: string;
  sort: string;
  offset: number;
}

function Rows<T>(props: ListProps<T> & { view: View; max: number; onChange: (view: Partial<View>) => void }) {
  const { view, max, onChange } = props;
  const { offset, search, sort } = view;
  const resource = useResource<Record<string, unknown> & { total: number; partial?: boolean }>(props.path, {
    ...props.params,
    etags: props.etags,
    search,
    sort,
    offset,
    max,
  });
  // Deletions can leave the offset past the end.
  const total = resource.isLoading ? undefined : resource.data?.total;
  useEffect(() => {
    if (total === undefined || offset === 0 || offset < total) return;
    onChange({ offset: Math.max(Math.ceil(total / max) - 1, 0) * max });
  }, [total, offset]);

  const noun = props.label.toLowerCase();
  return (
    <Loaded resource={resource}>
      {(page) => {
        const rows = page[props.member ?? props.path] as T[];
        const note = page.partial && (
          <p class="notice warn" role="status">
            There are too many {noun} to sort or filter them all. Search to narrow the list.
          </p>
        );
        if (rows.length === 0 && note) return note;
        if (rows.length === 0 && search)
          return <Empty title={`No ${noun} match “${search}”`} help={props.help} />;
        if (rows.length === 0)
          return (
            <Empty title={`No ${noun}`} help={props.help}>
              {props.emptyHint}
            </Empty>
          );
        return (
          <div aria-busy={resource.isLoading}>
            {note}
            <Table
              {...props}
              rows={rows}
              sorting={{ sort, onSort: (sort) => onChange({ sort, offset: 0 }) }}
            />
            {page.total > rows.length && (
              <Pager
                summary={`${count(offset + 1)}–${count(offset + rows.length)} of ${count(page.total)}`}
                previous={offset > 0 ? () => onChange({ offset: Math.max(offset - max, 0) }) : undefined}
                next={offset + max < page.total ? () => onChange({ offset: offset + max }) : undefined}
              />
            )}
          </div>
        );
      }}
    </Loaded>
  );
}

/** Returns the `offset` parameter of the URL, or 0 if it is not a positive integer. */
export function useOffset(): number {
  const offset = Number(useLocation().query.get("offset"));
  return Number.isSafeInteger(offset) && offset > 0 ? offset : 0;
}

/** The main list of a page. Its search, order and position are in the URL. */
export function List<T>(props: ListProps<T> & { filters?: ComponentChildren }): JSX.Element {
  const { query } = useLocation();
  const view = {
    search: query.get("search") ?? "",
    sort: query.get("sort") ?? props.defaultSort ?? "",
    offset: useOffset(),
  };
  const onChange = (change: Partial<View>) => setParams({ ...change, offset: change.offset || undefined });
  return (
    <div class="card">
      <div class="toolbar">
        <Search
          label={`Search ${props.label.toLowerCase()}`}
          value={view.search}
          onSearch={(search) => onChange({ search })}
        />
        {props.filters}
      </div>
      <Rows {...props} view={view} max={PAGE_SIZE} onChange={onChange} />
    </div>
  );
}

/** A short list inside a card, with its own order and position. */
export function SubList<T>(props: ListProps<T>): JSX.Element {
  const [view, setView] = useState({ search: "", sort: props.defaultSort ?? "", offset: 0 });
  return <Rows {...props} view={view} max={10} onChange={(change) => setView({ ...view, ...change })} />;
}

/** A checkbox that sets a parameter of the URL to `true`. */
export function Filter({ name, label }: { name: string; label: string }): JSX.Element {
  return (
    <label class="check">
      <input
        type="checkbox"
        checked={useLocation().query.has(name)}
        onChange={(event) => setParams({ [name]: event.currentTarget.checked || null, offset: null })}
      />
      {label}
    </label>
  );
}
