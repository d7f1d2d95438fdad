//! A proxy in front of a real HTTP server, which a test lets answer as a cloud service would.

use std::sync::{Arc, Mutex};

use ciro_base::tasks::Tasks;
use ciro_base::test_http::{Listener, Request};

/// The status, the headers and the body.
pub type Reply = (u16, Vec<(String, String)>, Vec<u8>);

/// Gets each request without a reply, and may answer it. Otherwise it may then replace the server's.
type Rule = Box<dyn FnMut(&Request, Option<&Reply>) -> Option<Reply> + Send>;

pub struct HttpProxy {
    /// `HOST:PORT`.
    pub address: String,
    shared: Arc<Mutex<(Rule, Vec<String>)>>,
    tasks: Tasks,
}

impl HttpProxy {
    pub async fn start(server: String) -> Self {
        let (listener, tasks, rule) = (Listener::bind().await, Tasks::new(), Box::new(|_: &_, _: Option<&_>| None));
        let shared = Arc::new(Mutex::new((rule as Rule, vec![])));
        let proxy = Self { address: listener.address().to_string(), shared: Arc::clone(&shared), tasks };
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        listener.serve(&proxy.tasks, move |mut connection| {
            let (shared, server, http) = (Arc::clone(&shared), server.clone(), http.clone());
            async move {
                loop {
                    let request = connection.request().await?;
                    shared.lock().unwrap().1.push(format!("{} {}", request.method, request.path));
                    let mut reply = shared.lock().unwrap().0(&request, None);
                    if reply.is_none() {
                        let real = forward(&http, &server, &request).await.map_err(std::io::Error::other)?;
                        reply = shared.lock().unwrap().0(&request, Some(&real)).or(Some(real));
                    }
                    connection.send(encode(reply.unwrap())).await?;
                }
            }
        });
        proxy
    }

    pub fn set(&self, rule: impl FnMut(&Request, Option<&Reply>) -> Option<Reply> + Send + 'static) {
        self.shared.lock().unwrap().0 = Box::new(rule);
    }

    /// The number of requests since the last call whose method and path have `text` in them.
    pub fn count(&self, text: &str) -> usize {
        self.shared.lock().unwrap().1.drain(..).filter(|line| line.contains(text)).count()
    }
}

impl Drop for HttpProxy {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

async fn forward(http: &reqwest::Client, server: &str, request: &Request) -> reqwest::Result<Reply> {
    let sent = http.request(request.method.parse().unwrap(), format!("http://{server}{}", request.path));
    let sent = request.headers.iter().fold(sent, |sent, (name, value)| sent.header(name, value));
    let answer = sent.body(request.body.clone()).send().await?;
    let kept = answer.headers().iter().filter(|(name, _)| *name != "transfer-encoding");
    let headers = kept.map(|(name, value)| (name.to_string(), value.to_str().unwrap().to_owned())).collect();
    Ok((answer.status().as_u16(), headers, answer.bytes().await?.into()))
}

fn encode((status, mut headers, body): Reply) -> Vec<u8> {
    if headers.iter().all(|(name, _)| name != "content-length") {
        headers.push(("content-length".to_owned(), body.len().to_string()));
    }
    let lines = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect::<Vec<_>>().concat();
    [format!("HTTP/1.1 {status} -\r\n{lines}\r\n").into_bytes(), body].concat()
}
