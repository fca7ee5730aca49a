-- The events that wait for relay.mjs.
CREATE TABLE outbox (
  position bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  id uuid NOT NULL DEFAULT gen_random_uuid(),
  topic text NOT NULL,
  type text NOT NULL,
  -- A hundred rows must fit into one request.
  data jsonb NOT NULL CHECK (octet_length(data::text) <= 100000),
  -- Why framegate has refused the event.
  error text
);

-- The application's own table. Each change of a task increases its version.
CREATE TABLE tasks (
  id integer GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  title text NOT NULL,
  version integer NOT NULL DEFAULT 1
);

CREATE FUNCTION increase_version() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  NEW.version := OLD.version + 1;
  RETURN NEW;
END $$;
CREATE TRIGGER increase_version BEFORE UPDATE ON tasks FOR EACH ROW EXECUTE FUNCTION increase_version();

CREATE FUNCTION publish_task() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  IF TG_OP = 'DELETE' THEN
    INSERT INTO outbox (topic, type, data) VALUES ('tasks', 'task.deleted', jsonb_build_object('id', OLD.id));
  ELSE
    INSERT INTO outbox (topic, type, data) VALUES ('tasks', 'task.saved', to_jsonb(NEW));
  END IF;
  RETURN NULL;
END $$;
CREATE TRIGGER publish_task AFTER INSERT OR UPDATE OR DELETE ON tasks FOR EACH ROW EXECUTE FUNCTION publish_task();
