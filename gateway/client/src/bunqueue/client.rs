//! The bunqueue commands.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::msgpack::{self, Fields, MapWriter, NIL};
use super::protocol::{self, command, is_not_found};
use super::{Job, JobCounts, JobState, NewJob, PullOptions};
use crate::options::millis;
use crate::transport::Pool;
use crate::{Error, Options, Result, Stats};

/// A bunqueue client. Clones share one pool, which closes when the last clone is dropped.
///
/// Every method returns an [`Error`] if the server refuses the command or the transport fails.
///
/// ```no_run
/// use framegate_client::bunqueue::{Client, NewJob, PullOptions};
///
/// # async fn example() -> framegate_client::Result<()> {
/// let client = Client::connect("127.0.0.1:6789").await?;
/// client.push("sums", &NewJob::new("add", (2, 3))).await?;
///
/// if let Some(job) = client.pull("sums", &PullOptions::new()).await? {
///     let (a, b): (i32, i32) = job.data()?;
///     client.ack(&job, &(a + b)).await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Client {
    pub(super) pool: Arc<Pool>,
    /// The name under which this client locks jobs.
    owner: Arc<str>,
}

impl Client {
    /// Connects to `host:port` with the default options.
    pub async fn connect(address: &str) -> Result<Self> {
        Self::connect_with(address, Options::new()).await
    }

    /// Connects to `host:port`. Fails if none of the pool's connections can log in at the first attempt.
    pub async fn connect_with(address: &str, options: Options) -> Result<Self> {
        let protocol = protocol::protocol(&options)?;
        let pool = Pool::connect(address, options, protocol).await?;
        Ok(Self { pool, owner: format!("framegate-client-{}", std::process::id()).into() })
    }

    /// Pushes a job and returns its id.
    pub async fn push<T: Serialize>(&self, queue: &str, job: &NewJob<T>) -> Result<String> {
        self.query(job.write(command("PUSH").field("queue", queue), "jobId"), "id").await
    }

    /// Pushes jobs in one request and returns their ids in order. After an error, some may have been pushed.
    pub async fn push_batch<T: Serialize>(&self, queue: &str, jobs: &[NewJob<T>]) -> Result<Vec<String>> {
        let request = command("PUSHB").field("queue", queue).field_with("jobs", |buffer| {
            let len = u32::try_from(jobs.len()).map_err(Error::encode)?;
            rmp::encode::write_array_len(buffer, len).map_err(Error::encode)?;
            for job in jobs {
                buffer.extend(job.write(MapWriter::new(), "customId").finish()?);
            }
            Ok(())
        });
        self.query(request, "ids").await
    }

    /// Locks and returns the next job, or `None` if there is none.
    ///
    /// If this future is dropped, a job that the server has already locked is retried when its lock expires.
    pub async fn pull(&self, queue: &str, options: &PullOptions) -> Result<Option<Job>> {
        Ok(self.pull_batch(queue, 1, options).await?.pop())
    }

    /// Locks and returns up to `count` jobs. The server allows at most 1,000.
    pub async fn pull_batch(&self, queue: &str, count: usize, options: &PullOptions) -> Result<Vec<Job>> {
        let request = command("PULLB")
            .field("queue", queue)
            .field("count", &count)
            .field("owner", &*self.owner)
            .field("timeout", &millis(options.wait))
            .field("lockTtl", &millis(options.lock_duration));
        let reply = self.long_poll(request, options.wait).await?;
        let fields = Fields::parse(&reply)?;
        let mut tokens = msgpack::elements(fields.raw("tokens"))?;
        let mut jobs = Vec::new();
        for job in msgpack::elements(fields.raw("jobs"))? {
            if jobs.len() == count {
                return Err(Error::Protocol(format!("received more than the {count} requested jobs")));
            }
            let token = tokens.next().ok_or_else(|| Error::protocol("job without a lock token"))??;
            jobs.push(Job::parse(job?, Some(msgpack::decode(token).map_err(Error::Protocol)?))?);
        }
        Ok(jobs)
    }

    /// Completes a pulled job with a result. Pass `&()` for none.
    pub async fn ack<T: Serialize + ?Sized>(&self, job: &Job, result: &T) -> Result<()> {
        let mut encoded = Vec::new();
        msgpack::encode(result, &mut encoded)?;
        self.ack_encoded(job, &encoded).await
    }

    pub(super) async fn ack_encoded(&self, job: &Job, result: &[u8]) -> Result<()> {
        let mut request = job_command("ACK", job);
        if result != NIL {
            request = request.field_with("result", |buffer| {
                buffer.extend_from_slice(result);
                Ok(())
            });
        }
        self.settle(request).await
    }

    /// Fails the attempt of a pulled job. The server retries the job if it has attempts left.
    pub async fn fail(&self, job: &Job, error: &str) -> Result<()> {
        self.settle(job_command("FAIL", job).field("error", error)).await
    }

    /// Fails a pulled job without further attempts.
    pub async fn fail_permanently(&self, job: &Job, error: &str) -> Result<()> {
        self.settle(job_command("FAIL", job).field("error", error).field("unrecoverable", &true)).await
    }

    /// Renews the lock of a pulled job, so that it expires `duration` from now.
    pub async fn renew_lock(&self, job: &Job, duration: Duration) -> Result<()> {
        self.execute(job_command("JobHeartbeat", job).field("duration", &millis(duration))).await
    }

    /// Reports the progress of an active job, from 0 to 100.
    pub async fn set_progress(&self, id: &str, progress: f64) -> Result<()> {
        self.execute(command("Progress").field("id", id).field("progress", &progress)).await
    }

    /// Returns a job without locking it, or `None` if it does not exist.
    pub async fn job(&self, id: &str) -> Result<Option<Job>> {
        match self.request(command("GetJob").field("id", id)).await {
            Ok(reply) => Job::parse(Fields::parse(&reply)?.raw("job"), None).map(Some),
            Err(error) if is_not_found(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the state of a job.
    pub async fn state(&self, id: &str) -> Result<JobState> {
        self.query(command("GetState").field("id", id), "state").await
    }

    /// Returns the result of a job, or `None` if it has none.
    pub async fn result<T: DeserializeOwned>(&self, id: &str) -> Result<Option<T>> {
        let reply = self.request(command("GetResult").field("id", id)).await?;
        msgpack::decode(Fields::parse(&reply)?.raw("result")).map_err(Error::Decode)
    }

    /// Waits up to `timeout` for a job to complete and returns its result, or `None` if it did not complete.
    ///
    /// The server allows at most 10 minutes. Use [`state`](Self::state) to find out whether the job failed.
    pub async fn wait_for_result<T: DeserializeOwned>(
        &self,
        id: &str,
        timeout: Duration,
    ) -> Result<Option<T>> {
        let request = command("WaitJob").field("id", id).field("timeout", &millis(timeout));
        let reply = self.long_poll(request, timeout).await?;
        let fields = Fields::parse(&reply)?;
        if !fields.get::<bool>("completed")? {
            return Ok(None);
        }
        msgpack::decode(fields.raw("result")).map(Some).map_err(Error::Decode)
    }

    /// Removes a job that has not started or has completed.
    pub async fn cancel(&self, id: &str) -> Result<()> {
        self.execute(command("Cancel").field("id", id)).await
    }

    /// Returns the number of a queue's jobs in each state.
    pub async fn counts(&self, queue: &str) -> Result<JobCounts> {
        self.query(command("GetJobCounts").field("queue", queue), "counts").await
    }

    /// Stops the delivery of a queue's jobs.
    pub async fn pause(&self, queue: &str) -> Result<()> {
        self.execute(command("Pause").field("queue", queue)).await
    }

    /// Resumes a paused queue.
    pub async fn resume(&self, queue: &str) -> Result<()> {
        self.execute(command("Resume").field("queue", queue)).await
    }

    /// Checks that the server responds.
    pub async fn ping(&self) -> Result<()> {
        self.execute(command("Ping")).await
    }

    /// Sends a command that has no method of its own, and decodes the whole reply.
    ///
    /// `fields` must be an object with at most 254 members, other than `cmd` and `reqId`. The command runs on
    /// any connection of the pool, so it must not depend on the state of a connection.
    ///
    /// ```no_run
    /// use serde_json::{Value, json};
    ///
    /// # async fn example(client: framegate_client::bunqueue::Client) -> framegate_client::Result<()> {
    /// let reply: Value = client.command("Drain", &json!({ "queue": "mails" })).await?;
    /// println!("removed {} jobs", reply["count"]);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn command<T: DeserializeOwned>(&self, name: &str, fields: &serde_json::Value) -> Result<T> {
        let is_reserved = |key: &String| key == "cmd" || key == "reqId";
        let Some(fields) = fields.as_object().filter(|map| map.len() <= 254 && !map.keys().any(is_reserved))
        else {
            return Err(Error::InvalidInput(format!(
                "invalid fields for {name:?}: expected an object of at most 254 members without cmd or reqId"
            )));
        };
        let request = fields.iter().fold(command(name), |request, (key, value)| request.field(key, value));
        msgpack::decode(&self.request(request).await?).map_err(Error::Decode)
    }

    /// Returns the statistics of the pool.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.pool.stats()
    }

    /// Closes the pool for all clones. Requests in flight fail with [`Error::Closed`].
    pub async fn close(&self) {
        self.pool.close().await;
    }

    async fn long_poll(&self, request: MapWriter, wait: Duration) -> Result<Bytes> {
        self.pool.request(protocol::finish(request)?, wait).await
    }

    async fn request(&self, request: MapWriter) -> Result<Bytes> {
        self.long_poll(request, Duration::ZERO).await
    }

    async fn execute(&self, request: MapWriter) -> Result<()> {
        self.request(request).await.map(drop)
    }

    async fn query<T: DeserializeOwned>(&self, request: MapWriter, field: &str) -> Result<T> {
        Fields::parse(&self.request(request).await?)?.get(field)
    }

    /// Sends `ACK` or `FAIL`. The server reports success even if it had already ended the attempt itself.
    async fn settle(&self, request: MapWriter) -> Result<()> {
        let data: Option<BTreeMap<String, serde_json::Value>> = self.query(request, "data").await?;
        if data.is_some_and(|data| data.get("applied") == Some(&false.into())) {
            return Err(Error::Server { code: None, message: "the attempt has already ended".to_owned() });
        }
        Ok(())
    }
}

fn job_command(name: &str, job: &Job) -> MapWriter {
    command(name).field("id", &job.id).optional("token", job.token.as_ref())
}
