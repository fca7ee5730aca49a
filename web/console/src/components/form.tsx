// Form fields that are described as data, and typed access to their values.
import type { JSX } from "preact";
import { useId, useState } from "preact/hooks";
import { RawJson } from "../lib/json";

export interface Field {
  name: string;
  label: string;
  type?: "text" | "password" | "number" | "datetime-local" | "checkbox" | "textarea";
  /** Makes the field a select. An option is a value, or a value and its label. */
  options?: (string | [string, string])[];
  initial?: string | number | boolean | null;
  required?: boolean;
  hint?: string;
  placeholder?: string;
  autocomplete?: string;
  min?: number;
  max?: number;
  /** Shares a row with its neighbour. */
  half?: boolean;
  /** Shows the field only while the named select has this value, by the user's choice or as its `initial`. */
  when?: [name: string, value: string];
}

export class Values {
  readonly #data: FormData;

  constructor(form: HTMLFormElement) {
    this.#data = new FormData(form);
  }

  text(name: string): string {
    return String(this.#data.get(name) ?? "");
  }

  /** Returns `undefined` for an empty field, which leaves it out of a JSON body. */
  optional(name: string): string | undefined {
    return this.text(name) || undefined;
  }

  number(name: string): number | undefined {
    const text = this.text(name);
    if (Math.abs(Number(text)) > Number.MAX_SAFE_INTEGER) {
      throw new Error(`invalid ${name} ${text}: expected at most ${Number.MAX_SAFE_INTEGER}`);
    }
    return text === "" ? undefined : Number(text);
  }

  flag(name: string): boolean {
    return this.#data.has(name);
  }

  json(name: string): RawJson | undefined {
    if (this.text(name).trim() === "") return undefined;
    try {
      return new RawJson(this.text(name));
    } catch (cause) {
      throw new Error(`invalid ${name}: expected JSON (${(cause as Error).message})`, { cause });
    }
  }
}

function Control({ field, id }: { field: Field; id: string }): JSX.Element {
  const { name, type, options, initial, required, placeholder } = field;
  const common = { id, name, required, "aria-describedby": field.hint && `${id}-hint` };
  const [selected, setSelected] = useState(initial);
  if (options) {
    const pairs = options.map((option) => (typeof option === "string" ? [option, option] : option));
    return (
      <select
        {...common}
        value={String(selected ?? pairs[0]?.[0])}
        onChange={(event) => setSelected(event.currentTarget.value)}
      >
        {pairs.map(([value, label]) => (
          <option key={value} value={value}>
            {label}
          </option>
        ))}
      </select>
    );
  }
  if (type === "checkbox") return <input {...common} type="checkbox" defaultChecked={initial === true} />;
  const textual = { ...common, placeholder, defaultValue: String(initial ?? ""), spellcheck: false };
  if (type === "textarea") return <textarea {...textual} rows={3} />;
  return (
    <input
      {...textual}
      type={(type ?? "text") as "text"}
      min={field.min}
      max={field.max}
      autocapitalize="off"
      autocomplete={field.autocomplete ?? (type === "password" ? "new-password" : "off")}
    />
  );
}

function Labelled({ field }: { field: Field }): JSX.Element {
  const id = useId();
  return (
    <div class={`field ${field.half ? "half" : ""} ${field.type === "checkbox" ? "check" : ""}`}>
      <label for={id}>{field.label}</label>
      <Control field={field} id={id} />
      {field.hint && (
        <small id={`${id}-hint`} class="muted">
          {field.hint}
        </small>
      )}
    </div>
  );
}

export function Fields({ fields }: { fields: Field[] }): JSX.Element {
  const [chosen, setChosen] = useState<Record<string, string>>({});
  const onChange = ({ target }: Event) => {
    if (target instanceof HTMLSelectElement) setChosen({ ...chosen, [target.name]: target.value });
  };
  const valueOf = (name: string) => chosen[name] ?? fields.find((field) => field.name === name)?.initial;
  const shown = fields.filter(({ when }) => !when || valueOf(when[0]) === when[1]);
  return (
    <div class="fields" onChange={onChange}>
      {shown.map((field) => (
        <Labelled key={field.name} field={field} />
      ))}
    </div>
  );
}
